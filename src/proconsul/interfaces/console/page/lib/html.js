/**
 * Templates that describe elements: html`<a href=${url}>${name}</a>`.
 *
 * Only the literal parts of a template are parsed. An inserted value is always text, the value of an
 * attribute, or another template, so no name from the cluster can become markup. Every element has to be
 * closed, also `<input />`. Entities and comments do not exist.
 */

/**
 * An element in the source of a template. Each inserted value appears as its number between two `MARK`s.
 * @typedef {{tag: string, attributes: [string, string][], children: (Shape | string)[]}} Shape
 */

/** @typedef {Description | string | number | boolean | null | undefined | ViewList} View */
/** @typedef {View[]} ViewList */

const MARK = "\0";
const INSERTED = /\0(\d+)\0/g;
const TOKEN = /<(\/?)([\w-]+)((?:"[^"]*"|[^">])*?)(\/?)>|([^<]+)/g;
const ATTRIBUTE = /([\w-]+)(?:=(?:"([^"]*)"|(\S+)))?/g;

/** @type {WeakMap<TemplateStringsArray, Shape>} */
const parsed = new WeakMap();

/** An element with its values. It is a class so that no JSON from the API can pass for one. */
export class Description {
  /** @param {Shape} shape @param {unknown[]} values */
  constructor(shape, values) {
    this.shape = shape;
    /** @type {Record<string, unknown>} */
    this.attributes = {};
    for (const [name, text] of shape.attributes) this.attributes[name] = filled(text, values);
    /** @type {View[]} */
    this.children = shape.children.map((child) =>
      typeof child === "string" ? /** @type {View} */ (filled(child, values)) : new Description(child, values),
    );
  }
}

/** @param {TemplateStringsArray} literals @param {unknown[]} values @returns {View} */
export function html(literals, ...values) {
  const shape = parsed.get(literals) ?? parse(literals);
  parsed.set(literals, shape);
  const { children } = new Description(shape, values);
  return children.length === 1 ? children[0] : children;
}

/**
 * Returns the text with its values. If the text is a single value, that value keeps its type.
 * @param {string} text
 * @param {unknown[]} values
 */
function filled(text, values) {
  if (!text.includes(MARK)) return text;
  const single = /^\0(\d+)\0$/.exec(text);
  if (single) return values[Number(single[1])];
  return text.replace(INSERTED, (_, number) => String(values[number]));
}

/**
 * Returns a nameless element that contains the template.
 * @param {TemplateStringsArray} literals
 */
function parse(literals) {
  const source = literals.reduce((text, literal, at) => text + MARK + (at - 1) + MARK + literal);
  /** @type {Shape[]} The elements that are not closed yet, the innermost first. */
  const open = [{ tag: "", attributes: [], children: [] }];
  for (const [, closes, tag, attributes, isEmpty, text] of source.matchAll(TOKEN)) {
    if (text) {
      open[0].children.push(...text.split(/(\0\d+\0)/).filter(isContent));
    } else if (closes) {
      if (open.shift()?.tag !== tag) throw new SyntaxError(`Unexpected </${tag}> in ${source}`);
    } else {
      const shape = { tag, attributes: parseAttributes(attributes), children: [] };
      open[0].children.push(shape);
      if (!isEmpty) open.unshift(shape);
    }
  }
  if (open.length > 1) throw new SyntaxError(`<${open[0].tag}> is not closed in ${source}`);
  return open[0];
}

/** @param {string} text @returns {[string, string][]} */
function parseAttributes(text) {
  return [...text.matchAll(ATTRIBUTE)].map(([, name, quoted, bare]) => [name, quoted ?? bare ?? ""]);
}

/**
 * Returns false for the indentation between two lines.
 * @param {string} text
 */
function isContent(text) {
  return !/^(\s*\n\s*)?$/.test(text);
}
