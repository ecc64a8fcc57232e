import { expect, test } from 'vitest';
import { instanceOf } from '../src/pages/coordination/registry';

function serviceOf(key: string, value: string): string | undefined {
  const instance = instanceOf({ key: btoa(key), value: btoa(value) });
  return instance && atob(instance.service);
}

test('the service is the key without the ID', () => {
  expect(serviceOf('a/web/1', '{"Addr":"h:80"}')).toBe('a/web');
  expect(serviceOf('web/unix:///s', '{"addr":"unix:///s"}')).toBe('web');
});

test('other keys are no instances', () => {
  expect(serviceOf('web', '{"Addr":"h:80"}')).toBeUndefined();
  for (const value of ['h:80', '{"Addr":1}', '{"Addr":""}', '"addr"', '{"Addr":"h']) expect(serviceOf('web/1', value), value).toBeUndefined();
});
