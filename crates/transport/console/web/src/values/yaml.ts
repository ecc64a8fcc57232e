// The tokens of YAML, for syntax colors. This is no parser: it accepts any text, and only reports positions in it.

export interface Token {
  kind: 'name' | 'string' | 'numeric' | 'literal' | 'comment';
  start: number;
  end: number;
}

/** Indentation, the dashes of list items, and the markers of documents. */
const LEAD = /(?:---|\.\.\.)(?!\S)|[ \t]*(?:-(?!\S)[ \t]*)*/y;
/** YAML limits a key to 1,024 characters. */
const KEY = /(?:"(?:[^"\\\n]|\\.){0,1024}"|'(?:[^'\n]|''){0,1024}'|[^\s"'#[{](?:(?! #)[^\n]){0,1023}?)(?=:(?!\S))/y;
/** Spaces, anchors, aliases and tags before a value. */
const PROPERTIES = /[ \t]*(?:[&*!]\S*[ \t]*)*/y;
const QUOTED = /"[^"\\]*(?:\\[^][^"\\]*)*"|'[^']*(?:''[^']*)*'/y;
const BLOCK_HEADER = /[|>][-+\d]{0,2}(?!\S)/y;
const PLAIN = /[^ \t\r\n#][^ \t\r\n]*(?:[ \t]+[^ \t\r\n#][^ \t\r\n]*)*/y;
const FLOW_PLAIN = /(?:[^\s,:[\]{}]|:(?![\s,[\]{}]|$)| +(?=[^\s#,:[\]{}]))+/y;
const COMMENT = /#[^\r\n]*/y;
const SPACES = /[ \t]*/y;
const REST_OF_LINE = /[^\r\n]*/y;

const NUMERIC = /^(?:[-+]?(?:(?:\d+(?:\.\d*)?|\.\d+)(?:e[-+]?\d+)?|\.inf)|0x[\da-f]+|0o[0-7]+|\.nan)$/i;
const LITERAL = /^(?:[Tt]rue|TRUE|[Ff]alse|FALSE|[Nn]ull|NULL|~)$/;

/** The kind of a scalar without quotes. */
export function kindOf(scalar: string): Token['kind'] {
  return NUMERIC.test(scalar) ? 'numeric' : LITERAL.test(scalar) ? 'literal' : 'string';
}

/** The tokens in order and without overlap. The text is scanned only as far as tokens are taken. */
export function* yamlTokens(text: string): Generator<Token> {
  const scanner = new Scanner(text);
  while (!scanner.isDone) yield* scanner.entry();
}

/** How much of a text `isYaml` looks at. */
const SAMPLE = 4096;

/** Whether a stored text looks like a YAML mapping: it has several keys, and no other text begins a line. */
export function isYaml(text: string): boolean {
  const sample = text.slice(0, SAMPLE);
  const tokens = [...yamlTokens(sample)].filter(({ kind }) => kind !== 'comment');
  const isStray = ({ kind, start, end }: Token): boolean => kind !== 'name' && end < SAMPLE && sample[start - 1] === '\n' && sample[start] !== ' ';
  return !/^\s*[[{]/.test(sample) && tokens[0]?.kind === 'name' && tokens.filter(({ kind }) => kind === 'name').length > 1 && !tokens.some(isStray);
}

class Scanner {
  readonly #text: string;
  #at = 0;

  constructor(text: string) {
    this.#text = text;
  }

  get isDone(): boolean {
    return this.#at >= this.#text.length;
  }

  /** Scans one line, and the further lines of its value. */
  *entry(): Generator<Token> {
    const lineStart = this.#at;
    const lead = this.#skip(LEAD);
    const key = this.#take(KEY, 'name');
    if (key) {
      yield key;
      this.#at += 1;
    }
    // Lines that are indented beyond this column continue the value.
    const column = key ? key.start - lineStart : lead.includes('-') ? lead.lastIndexOf('-') : Infinity;
    this.#skip(PROPERTIES);
    const first = this.#text[this.#at];
    const isBlock = this.#skip(BLOCK_HEADER) !== '';
    if (first === '[' || first === '{') yield* this.#flow();
    const quoted = isBlock ? undefined : this.#take(QUOTED, 'string');
    const plain = isBlock || quoted ? undefined : this.#scalar(PLAIN);
    const scalar = quoted ?? plain;
    if (scalar) yield scalar;
    this.#skip(SPACES);
    const comment = this.#take(COMMENT, 'comment');
    if (comment) yield comment;
    this.#nextLine();
    if (isBlock || plain) yield* this.#continuation(column, isBlock);
  }

  /** The lines of a block scalar, or the further lines of a plain one, as one string. */
  *#continuation(column: number, isBlock: boolean): Generator<Token> {
    const start = this.#at;
    let end = start;
    while (!this.isDone) {
      const lineStart = this.#at;
      const indentation = this.#skip(SPACES).length;
      const line = this.#skip(REST_OF_LINE);
      if (line !== '' && (indentation <= column || (!isBlock && line.startsWith('#')))) {
        this.#at = lineStart;
        break;
      }
      if (line !== '') end = this.#at;
      this.#nextLine();
    }
    if (end > start) yield { kind: 'string', start, end };
  }

  /** A collection in brackets or braces. */
  *#flow(): Generator<Token> {
    let depth = 0;
    do {
      const token = this.#take(COMMENT, 'comment') ?? this.#take(QUOTED, 'string') ?? this.#scalar(FLOW_PLAIN);
      const next = this.#text.charAt(this.#at);
      if (token) {
        yield next === ':' ? { ...token, kind: 'name' } : token;
        continue;
      }
      if ('[{'.includes(next)) depth += 1;
      if (']}'.includes(next)) depth -= 1;
      this.#at += 1;
      this.#skip(SPACES);
    } while (depth > 0 && !this.isDone);
  }

  #scalar(pattern: RegExp): Token | undefined {
    const token = this.#take(pattern, 'string');
    return token && { ...token, kind: kindOf(this.#text.slice(token.start, token.end)) };
  }

  #take(pattern: RegExp, kind: Token['kind']): Token | undefined {
    const start = this.#at;
    return this.#skip(pattern) === '' ? undefined : { kind, start, end: this.#at };
  }

  /** Moves past a sticky pattern, and returns what it matched. */
  #skip(pattern: RegExp): string {
    pattern.lastIndex = this.#at;
    const [match = ''] = pattern.exec(this.#text) ?? [];
    this.#at += match.length;
    return match;
  }

  #nextLine(): void {
    this.#at = this.#text.indexOf('\n', this.#at) + 1 || this.#text.length;
  }
}
