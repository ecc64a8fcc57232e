// Fields of a value that hold secrets, recognized by their names.

import type { Json } from './json';

const WORDS = 'secret|passw(or)?d|passphrase|token|credential|(private|api|access)[-_. ]?key';
const SECRET_NAME = new RegExp(`(${WORDS})s?(?![a-z])`, 'i');
const SHORT_NAME = /(^|[^a-z])(pass|pwd|authorization)$/i;
/** A field that refers to a secret or describes it, such as `secretName`. */
const REFERENCE = /[-_. ](name|namespace|ref|file|path|type|ttl|seconds)$/i;
/** Text without a match needs no closer look. `\u00` may spell a name in JSON. */
const HINT = new RegExp(`${WORDS}|pass|pwd|authorization|://|\\\\u00`, 'i');

/** The name of a field in YAML, JSON, TOML, XML, or a list of variables. */
const FIELD = /(?<![\w.-])([\w.-]+)\\*["']?[ \t]*[:=>]/g;
/** The name in a pair of `name` and `value`, as in a container's environment. */
const PAIR = /\b(?:name|key)["']?[:=] ?["']?([\w.-]+)["',\s]+value["']?[:=]/gi;
const URL_PASSWORD = /:\/\/[^\s/:@"]*:[^\s/@"]+@/;

const HIDDEN: Json = { kind: 'string', text: '(hidden)' };

/** A capital letter begins a word: `tokenFile` is a token's, `tokenizer` is not. */
const splitWords = (name: string): string => name.replace(/([a-z])([A-Z])/g, '$1-$2');

export const isSecretName = (name: string): boolean => SECRET_NAME.test(splitWords(name));

function isSecretField(name: string): boolean {
  const words = splitWords(name);
  return (SECRET_NAME.test(words) || SHORT_NAME.test(words)) && !REFERENCE.test(words);
}

export const mayHaveSecretField = (text: string): boolean => HINT.test(text);

/** For text that is not parsed. The end of a field is unknown, so callers hide the whole text. */
export function hasSecretField(text: string): boolean {
  if (!mayHaveSecretField(text)) return false;
  for (const pattern of [FIELD, PAIR]) {
    for (const [, name = ''] of text.matchAll(pattern)) if (isSecretField(name)) return true;
  }
  return URL_PASSWORD.test(text);
}

/**
 * The document with its secret fields replaced; undefined if it has none. In a built-in Kubernetes
 * object, a structure such as `imagePullSecrets` only refers to secrets, and stays visible.
 */
export function maskSecrets(document: Json, isBuiltIn = false): Json | undefined {
  let isMasked = false;
  const mask = (json: Json, isSecret: boolean): Json => {
    if (json.kind === 'array') return { ...json, items: json.items.map((item) => mask(item, isSecret)) };
    if (json.kind === 'object') {
      const isPair = json.entries.some(([name, value]) => /^(name|key)$/i.test(name) && value.kind === 'string' && isSecretField(value.text));
      const hides = (name: string): boolean => (isSecret && !isBuiltIn) || isSecretField(name) || (isPair && /^value$/i.test(name));
      return { ...json, entries: json.entries.map(([name, value]) => [name, mask(value, hides(name))]) };
    }
    if (/^(true|false|null|)$/.test(json.text) || !(isSecret || hasSecretField(json.text))) return json;
    isMasked = true;
    return HIDDEN;
  };
  const masked = mask(document, false);
  return isMasked ? masked : undefined;
}
