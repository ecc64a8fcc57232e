// A new key, and the deletion of all keys under a prefix.

import { useLayoutEffect, useState } from 'preact/hooks';
import { type Base64, fromText, keyOf, prefixRange } from '../../api/bytes';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { number, type Range, type Txn } from '../../api/messages';
import { discardDrafts, drafts } from '../../drafts';
import { Question } from '../../parts/dialog';
import { KeyName } from '../../parts/name';
import { Problem } from '../../parts/notes';
import { count, things } from '../../parts/text';
import { putUnchanged } from './writes';

export function NewKey({ beginning, onDone, onClose }: { beginning: string; onDone: (key: Base64) => void; onClose: () => void }) {
  const [name, setName] = useState(drafts.newKey?.name ?? beginning);
  const [value, setValue] = useState(drafts.newKey?.value ?? '');
  useLayoutEffect(() => {
    drafts.newKey = name === beginning && value === '' ? undefined : { name, value };
  }, [name, value]);
  return (
    <Question
      title="New key"
      action="Create"
      isReady={name !== ''}
      mayDismiss={() => discardDrafts(['newKey'])}
      onConfirm={async () => {
        const key = keyOf(name);
        if (await putUnchanged({ key }, fromText(value))) throw new Error('This key already exists.');
        onDone(key);
      }}
      onClose={onClose}
    >
      <label>
        Key
        <input class="key" value={name} onInput={(event) => setName(event.currentTarget.value)} autofocus />
      </label>
      <label>
        Value
        <textarea rows={8} spellcheck={false} value={value} onInput={(event) => setValue(event.currentTarget.value)} />
      </label>
    </Question>
  );
}

const PREVIEW = 8;

/** Deletes what the preview has shown, and nothing that has changed since, once the user has typed the prefix. */
export function DeletePrefix({ prefix, onDone, onClose }: { prefix: Base64; onDone: () => void; onClose: () => void }) {
  const range = prefixRange(prefix);
  const { data, error } = useRead((signal) => call<Range>('kv/range', { ...range, keys_only: true, limit: PREVIEW }, signal), [prefix]);
  const [typed, setTyped] = useState('');
  const total = number(data?.count);
  return (
    <Question
      title={`Delete ${data ? things(total, 'key') : 'keys'}?`}
      action="Delete all"
      isDangerous
      isReady={total > 0 && keyOf(typed) === prefix}
      onConfirm={async () => {
        const next = (BigInt(data?.header?.revision ?? 0) + 1n).toString();
        const reply = await call<Txn>('kv/txn', {
          compare: [{ ...range, target: 'MOD', result: 'LESS', mod_revision: next }],
          success: [{ request_delete_range: range }],
        });
        if (!reply.succeeded) throw new Error('Some of these keys have changed since the preview. Cancel and review them again.');
        onDone();
      }}
      onClose={onClose}
    >
      <p>
        All keys with the prefix <KeyName name={prefix} max={Infinity} />
      </p>
      {error && <Problem error={error} what="Deleting" />}
      {total > 0 && (
        <ul class="preview" aria-label="Preview of the keys" tabIndex={0}>
          {data?.kvs?.map(({ key }) => (
            <li key={key}>
              <KeyName name={key} />
            </li>
          ))}
          {total > PREVIEW && <li class="dim">and {count(total - PREVIEW)} more</li>}
        </ul>
      )}
      <label>
        Type the prefix to confirm
        <input class="key" value={typed} onInput={(event) => setTyped(event.currentTarget.value)} autocomplete="off" autocapitalize="off" spellcheck={false} autofocus />
      </label>
    </Question>
  );
}
