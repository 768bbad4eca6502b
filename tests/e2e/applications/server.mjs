// A Node.js server with default settings: node server.mjs PORT REPOSITORIES. It also runs git's CGI program.
import { spawn } from "node:child_process";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const [port, repositories] = process.argv.slice(2);

async function serveGit(request, response) {
  const [path, query = ""] = request.url.split("?");
  const env = {
    PATH: process.env.PATH,
    GIT_PROJECT_ROOT: repositories,
    GIT_HTTP_EXPORT_ALL: "1",
    GIT_PROTOCOL: request.headers["git-protocol"],
    HTTP_CONTENT_ENCODING: request.headers["content-encoding"],
    CONTENT_TYPE: request.headers["content-type"],
    PATH_INFO: path,
    QUERY_STRING: query,
    REMOTE_USER: "tester",
    REQUEST_METHOD: request.method,
  };
  const git = spawn("git", ["http-backend"], { env });
  git.stdin.on("error", () => {});
  request.pipe(git.stdin);
  const output = await buffer(git.stdout);
  const end = output.indexOf("\r\n\r\n");
  for (const line of output.toString("latin1", 0, end).split("\r\n")) {
    response.setHeader(...line.split(": "));
  }
  response.end(output.subarray(end + 4));
}

createServer(async (request, response) => {
  if (request.url.includes(".git/")) {
    await serveGit(request, response);
  } else if (request.url === "/late") {
    response.end(await sleep(35_000, "late"));
  } else if (request.url === "/events") {
    response.setHeader("Content-Type", "text/event-stream");
    for (let count = 0; count < 8; count++) {
      response.write(`data: ${count}\n\n`);
      await sleep(5000);
    }
    response.end();
  } else {
    response.setHeader("seen_request", `${request.url} ${request.headers.api_key}`);
    response.end(await buffer(request));
  }
}).listen(port, "127.0.0.1");
