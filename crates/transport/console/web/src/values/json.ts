// JSON with its numbers as they are written: JavaScript's own parser would round those above 2^53.

export type Json =
  | { kind: 'object'; entries: [string, Json][] }
  | { kind: 'array'; items: Json[] }
  | { kind: 'string'; text: string }
  | { kind: 'word'; text: string };

const TOKEN = /\s*(?:([{}[\],:])|("(?:[^"\\]|\\.)*")|([^\s{}[\],:"]+))/y;

/** Deeper documents are shown as text. */
const DEPTH_MAX = 200;
/** So are those whose indentation would take more characters than this. */
const INDENTATION_MAX = 8_000_000;

/** The document, or undefined if the text is no JSON or too deep. */
export function parseJson(text: string): Json | undefined {
  try {
    JSON.parse(text);
    return readValid(text);
  } catch {
    return undefined;
  }
}

/** Why a text is no JSON; undefined if it is. */
export function jsonError(text: string): string | undefined {
  try {
    JSON.parse(text);
    return undefined;
  } catch (error) {
    return (error as Error).message;
  }
}

/** Reads the shape of a text that is known to be JSON. */
function readValid(text: string): Json {
  TOKEN.lastIndex = 0;
  let indentation = 0;
  const next = () => TOKEN.exec(text) ?? [];
  const value = ([, mark, string, word]: (string | undefined)[], depth: number): Json => {
    indentation += 2 * depth;
    if (indentation > INDENTATION_MAX) throw new RangeError('too deep');
    if (string !== undefined) return { kind: 'string', text: JSON.parse(string) as string };
    if (word !== undefined) return { kind: 'word', text: word };
    if (depth > DEPTH_MAX) throw new RangeError('too deep');
    return mark === '{' ? object(depth + 1) : array(depth + 1);
  };
  const object = (depth: number): Json => {
    const entries: [string, Json][] = [];
    for (let token = next(); token[1] !== '}'; token = next()) {
      if (token[1] === ',') continue;
      const name = JSON.parse(token[2] ?? '""') as string;
      next();
      entries.push([name, value(next(), depth)]);
    }
    return { kind: 'object', entries };
  };
  const array = (depth: number): Json => {
    const items: Json[] = [];
    for (let token = next(); token[1] !== ']'; token = next()) {
      if (token[1] !== ',') items.push(value(token, depth));
    }
    return { kind: 'array', items };
  };
  return value(next(), 0);
}

export function isContainer(json: Json): json is Json & { kind: 'object' | 'array' } {
  return json.kind === 'object' || json.kind === 'array';
}

export function scalarText(json: Json): string {
  return json.kind === 'string' ? JSON.stringify(json.text) : json.kind === 'word' ? json.text : '';
}

/** The document with a line for each entry. */
export function prettyJson(json: Json, indent = ''): string {
  if (!isContainer(json)) return scalarText(json);
  const deeper = `${indent}  `;
  const lines =
    json.kind === 'object'
      ? json.entries.map(([name, value]) => `${deeper}${JSON.stringify(name)}: ${prettyJson(value, deeper)}`)
      : json.items.map((item) => deeper + prettyJson(item, deeper));
  const [open, close] = json.kind === 'object' ? '{}' : '[]';
  return lines.length === 0 ? `${open}${close}` : `${open}\n${lines.join(',\n')}\n${indent}${close}`;
}

/** The document as YAML. Strings that could be read as something else are quoted. */
export function yamlOf(json: Json, indent = ''): string {
  if (json.kind === 'object' && json.entries.length > 0) {
    return json.entries.map(([name, value]) => `${indent}${yamlString(name)}:${yamlBelow(value, indent)}`).join('\n');
  }
  if (json.kind === 'array' && json.items.length > 0) {
    return json.items
      .map((item) => {
        const isNested = isContainer(item) && (item.kind === 'object' ? item.entries : item.items).length > 0;
        return isNested ? `${indent}- ${yamlOf(item, `${indent}  `).trimStart()}` : `${indent}- ${yamlOf(item)}`;
      })
      .join('\n');
  }
  if (isContainer(json)) return json.kind === 'object' ? '{}' : '[]';
  return json.kind === 'string' ? yamlString(json.text) : json.text;
}

function yamlBelow(value: Json, indent: string): string {
  if (value.kind === 'object' && value.entries.length > 0) return `\n${yamlOf(value, `${indent}  `)}`;
  if (value.kind === 'array' && value.items.length > 0) return `\n${yamlOf(value, indent)}`;
  return ` ${yamlOf(value)}`;
}

function yamlString(text: string): string {
  const isPlain = /^[A-Za-z_/][\w ./-]*$/.test(text) && !text.endsWith(' ');
  const isWord = /^(true|false|null|yes|no|on|off|y|n)$/i.test(text);
  return isPlain && !isWord ? text : JSON.stringify(text);
}
