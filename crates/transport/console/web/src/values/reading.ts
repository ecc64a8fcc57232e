// A value as it is shown: decoded by the member where that is needed, and with secrets hidden until the user asks.

import { type Base64, fromText, textOf, toBytes } from '../api/bytes';
import { call } from '../api/client';
import type { Decoded } from '../api/messages';
import { type Form, hexForm, jsonForm, plainForms } from './forms';
import { parseJson, yamlOf } from './json';
import { envelopeOf, isSecret } from './recognize';
import { hasSecretField, maskSecrets } from './secret-fields';

export interface Options {
  showsSecrets: boolean;
  showsManagedFields?: boolean;
  /** The mod revision, which Kubernetes calls the resource version. */
  revision?: string | undefined;
}

export interface Reading {
  value: Base64;
  /** The most telling one first. */
  forms: [Form, ...Form[]];
  /** The forms that would give a secret away. */
  hidden: Form[];
  /** Whether the page has replaced secret fields in the other forms. */
  isMasked?: boolean;
  /** What the value is, such as "Pod default/web", or why it is not decoded. */
  note: string;
}

export async function readValue(key: Base64, value: Base64, options: Options, signal: AbortSignal): Promise<Reading> {
  const bytes = toBytes(value);
  const stored = plainForms(bytes);
  const decoded = envelopeOf(value) || isObject(stored[0]) ? await decode(value, options, signal) : undefined;
  const forms = decoded ? formsOf(decoded, value, stored) : stored;
  let hidden: Form[] = [];
  if (decoded?.format === 'KUBERNETES' && decoded.hidden) {
    // The member has left the secret out of what it has written.
    hidden = forms.filter((form) => form.isStored);
  } else if (!options.showsSecrets && mayHoldSecret(decoded) && isSecret(key, decoded?.compressed ? fromText(decoded.text ?? '') : value)) {
    hidden = forms;
  }
  const summary = decoded?.format === 'KUBERNETES' || decoded?.format === 'BINARY' ? decoded.summary : '';
  const note = [summary, decoded?.compressed && `compressed with ${envelopeOf(value)}`].filter(Boolean).join(', ');
  const reading = { value, forms, hidden, note };
  return options.showsSecrets || hidden.length > 0 || decoded?.format === 'ENCRYPTED' ? reading : hideSecretFields(reading, decoded);
}

function hideSecretFields(reading: Reading, decoded: Decoded | undefined): Reading {
  const { value, forms } = reading;
  const json = forms.find((form) => form.json)?.json;
  if (!json) return hasSecretField(forms[0].name === 'Hex' ? atob(value) : forms[0].text()) ? { ...reading, hidden: forms } : reading;
  const masked = maskSecrets(json, decoded?.format === 'KUBERNETES' && !decoded.custom_resource);
  if (!masked) return reading;
  const replace = (form: Form): Form => {
    if (form.name === 'JSON') return { ...form, ...jsonForm(masked) };
    return form.name === 'YAML' ? { ...form, text: () => yamlOf(masked) } : form;
  };
  const hidden = forms.filter(({ name }) => name !== 'JSON' && name !== 'YAML');
  return { ...reading, forms: [replace(forms[0]), ...forms.slice(1).map(replace)], hidden, isMasked: true };
}

/** The differences by field, a line each; undefined unless both values have fields and the member can compare them. */
export async function changesByField(before: Reading, after: Reading, options: Options, signal: AbortSignal): Promise<string[] | undefined> {
  const [old, next] = [before, after].map(({ forms }) => forms.find(({ name }) => name === 'JSON'));
  if (!old || !next) return undefined;
  const isMasked = before.isMasked || after.isMasked;
  const [previous, value] = isMasked ? [fromText(old.text()), fromText(next.text())] : [before.value, after.value];
  if (isMasked && previous === value) return undefined;
  const request = { value, previous, show_secrets: options.showsSecrets };
  // Two large values do not fit into one request. They are still compared by line.
  return (await call<Decoded>('inspection/decode', request, signal).catch(() => undefined))?.changes;
}

/** Whatever its name, an encrypted value gives nothing away, and a Role called `token-cleaner` is no token. */
function mayHoldSecret({ format, custom_resource, summary = '' }: Decoded = {}): boolean {
  return format === 'KUBERNETES' ? custom_resource === true || /^(Secret|ConfigMap)\b/.test(summary) : format !== 'ENCRYPTED';
}

/** Whether JSON may be an object of Kubernetes, such as a custom resource. */
function isObject({ json }: Form): boolean {
  return json?.kind === 'object' && ['apiVersion', 'kind', 'metadata'].every((field) => json.entries.some(([name]) => name === field));
}

/** A value that the member fails to decode is still shown as it is stored. */
async function decode(value: Base64, options: Options, signal: AbortSignal): Promise<Decoded> {
  const request = { value, show_secrets: options.showsSecrets, managed_fields: options.showsManagedFields, mod_revision: options.revision };
  try {
    return await call<Decoded>('inspection/decode', request, signal);
  } catch (error) {
    return { format: 'BINARY', summary: `Not decoded: ${(error as Error).message}` };
  }
}

function formsOf({ format, text = '', json = '', custom_resource }: Decoded, value: Base64, stored: Reading['forms']): Reading['forms'] {
  const hex = hexForm(toBytes(value));
  switch (format) {
    case 'BINARY':
      return stored;
    case 'ENCRYPTED':
      return [{ name: 'Summary', text: () => text }, hex];
    case 'KUBERNETES': {
      const yaml: Form = { name: 'YAML', text: () => text, isLikeKubectl: true };
      const parsed = parseJson(json);
      // A custom resource that is stored as JSON keeps all its fields in that form.
      const isLikeKubectl = !custom_resource || envelopeOf(value) === 'CBOR';
      const object: Form = { ...(parsed ? jsonForm(parsed) : { name: 'JSON', text: () => json }), isLikeKubectl };
      const raw = envelopeOf(value) ? [hex] : stored.filter((form) => form.isStored);
      return custom_resource ? [object, yaml, ...raw] : [yaml, object, ...raw];
    }
    case 'JSON':
    case undefined: {
      const [first, ...others] = plainForms(new TextEncoder().encode(text));
      const unpacked = (form: Form) => (form.name === 'Hex' ? hex : { ...form, isStored: false });
      return envelopeOf(value) ? [unpacked(first), ...others.map(unpacked)] : stored;
    }
  }
}

/** The stored bytes as text; undefined if a text field or the clipboard would not keep them. */
export function storedText(value: Base64): string | undefined {
  const text = textOf(toBytes(value));
  return text?.includes('\0') ? undefined : text;
}
