/** Reads the text of a remedy, as `remedy_text` in domain/federation/remedies.py writes it. */

const ALTERNATIVE = /(?<=\.) (?=If )/g;
const NEXT_STEP = /; (?=on |run |then |check |correct |allow |in the cluster )/g;
/** Names come from registrations, so a command that would start a second program is not offered for copying. */
const COMMAND = /^(proconsul|systemctl|journalctl|timedatectl|kubectl|helm) ([\w @%+=:,./-]|<[\w ]+>|'[^'\n]*')+$/;

/**
 * Returns the alternatives, the likeliest first. Each is a list of steps, as sentences.
 * @param {string} text
 */
export function alternativesOf(text) {
  return splitProse(text, ALTERNATIVE).map((alternative) =>
    splitProse(alternative, NEXT_STEP).map((step, at) => {
      const clause = at ? `Then ${step.replace(/^then /, "")}` : step;
      return /[.?]$/.test(clause) ? clause : `${clause}.`;
    }),
  );
}

/**
 * Returns true if the text between two backticks is a command, and not a setting or a name.
 * @param {string} code
 */
export function isCommand(code) {
  return COMMAND.test(code);
}

/**
 * Splits at the separators that are not between backticks.
 * @param {string} text
 * @param {RegExp} separator
 */
function splitProse(text, separator) {
  const masked = text.replace(/`[^`]*`/g, (code) => "`".repeat(code.length));
  const parts = [];
  let start = 0;
  for (const match of masked.matchAll(separator)) {
    parts.push(text.slice(start, match.index));
    start = match.index + match[0].length;
  }
  return [...parts, text.slice(start)];
}
