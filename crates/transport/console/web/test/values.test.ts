import { expect, test } from 'vitest';
import { fromBytes, fromText } from '../src/api/bytes';
import { hexForm, plainForms } from '../src/values/forms';
import { parseJson, prettyJson, yamlOf } from '../src/values/json';
import { readValue } from '../src/values/reading';
import { isSecret, summary } from '../src/values/recognize';

const bytes = (text: string) => new TextEncoder().encode(text);

test('numbers of JSON stay as they are written', () => {
  const text = '{"id":12345678901234567890,"b":[1.0,-2e3,true,null,{}],"s":"a\\"}{\\u00fc"}';
  const json = parseJson(text);
  expect(json && prettyJson(json).replace(/\s/g, '')).toBe(text.replace('\\u00fc', 'ü'));
  expect(parseJson('{"a":}')).toBeUndefined();
  expect(parseJson('['.repeat(5000) + ']'.repeat(5000))).toBeUndefined();
});

test('YAML quotes what could be read as something else', () => {
  const json = parseJson('{"name":"web","list":[1,{"a":"yes","b":[]},[2,3]],"empty":{},"text":"a: b","number":"007","":""}');
  expect(json && yamlOf(json)).toBe(
    ['name: web', 'list:', '- 1', '- a: "yes"', '  b: []', '- - 2', '  - 3', 'empty: {}', 'text: "a: b"', 'number: "007"', '"": ""'].join('\n'),
  );
});

test('a value is shown in the form that tells the most', () => {
  const forms = (value: Uint8Array) => plainForms(value).map(({ name }) => name);
  expect(forms(bytes('{"a":1}'))).toEqual(['JSON', 'YAML', 'Text', 'Hex']);
  expect(forms(bytes('a: 1\nb: 2\n'))).toEqual(['YAML', 'Text', 'Hex']);
  expect(forms(bytes('17'))).toEqual(['Text', 'Hex']);
  expect(forms(bytes(''))).toEqual(['Text', 'Hex']);
  expect(forms(Uint8Array.of(0xff))).toEqual(['Hex']);
  expect(hexForm(bytes('etcd\n')).text()).toMatch(/^000000 {2}65 74 63 64 0a +etcd\.$/);
});

test('a summary is one line, and gives no secret away', () => {
  const line = (key: string, value: string) => summary(fromText(key), fromText(value));
  expect(line('k', 'a\n  b')).toBe('a b');
  expect(line('k', `x${'€'.repeat(1000)}`)).toBe(`x${'€'.repeat(199)}`);
  expect(line('k', 'k8s\0abc')).toBe('(Kubernetes object, 7 B)');
  expect(line('db/password', 'abc')).toBe('(hidden)');
  expect(line('k', `{"data":{"a":"${'x'.repeat(5000)}"}, "kind": "Secret"}`)).toBe('(hidden)');
  expect(line('k', 'apiVersion: v1\nkind: Secret\n')).toBe('(hidden)');
  expect(summary('', fromBytes(Uint8Array.of(0, 0xff)))).toBe('00 ff');
});

test('a name says secret by whole words', () => {
  const secret = ['/registry/secrets/a/b', 'db/PASSWORD', 'dbpasswd', 'ci/authToken', 'tokenFile', 'tls/private_key', 'privateKey', 'API-KEY', 'aws/credentials'];
  const plain = ['tokenizer/model', 'secretary', 'passwordless', 'public-key', 'private/notes'];
  expect([...secret, ...plain].filter((name) => isSecret(fromText(name), ''))).toEqual(secret);
});

async function shown(text: string): Promise<string> {
  const { forms, hidden } = await readValue('', fromText(text), { showsSecrets: false }, new AbortController().signal);
  return [summary('', fromText(text)), ...forms.filter((form) => !hidden.includes(form)).map((form) => form.text())].join();
}

test.for([
  '{"db.password":"31337"}',
  '[{"a":[{"apiKey":31337}]}]',
  '{"credentials":{"a":["31337"]}}',
  '{"t\\u006fken":"31337"}',
  '{"env":[{"value":"31337","name":"DB_PASS"}]}',
  JSON.stringify({ inner: '{"password":"31337"}' }),
  `${'['.repeat(300)}{"password":"31337"}${']'.repeat(300)}`,
  'db:\n  password: |\n    31337\n',
  '- name: DB_PASSWORD\n  value: 31337\n',
  'export AWS_SECRET_ACCESS_KEY=31337',
  '<password>31337</password>',
  'postgres://app:31337@db/app',
])('a secret field is in no visible form (%#)', async (text) => {
  expect(await shown(text)).not.toContain('31337');
});

test('other fields stay visible', async () => {
  expect(await shown('{"password":"x","host":"db1"}')).toContain('db1');
  expect(await shown('{"secretName":"a","tokenizer":"b","useToken":true,"url":"http://a:1/@b"}')).not.toContain('hidden');
});
