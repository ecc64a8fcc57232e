// One key: its value in the forms that it has, its versions, and changes that lose nobody else's.

import { useState } from 'preact/hooks';
import { type Base64, fromText, keyText, textOf, toBytes } from '../../api/bytes';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { hex, type KeyValue, number, type Range, type TimeToLive, type Txn } from '../../api/messages';
import { canEdit } from '../../settings';
import { Question } from '../../parts/dialog';
import { Differences } from '../../parts/differences';
import { Problem } from '../../parts/notes';
import { count, duration, size } from '../../parts/text';
import { ValueView } from '../../parts/value-view';
import { formsOf } from '../../values/forms';
import { Deletion, KeyHistory } from './history';

interface Props {
  name: Base64;
  onBack: () => void;
  /** Keys have come or gone. */
  onChange: () => void;
}

/** Writes a value only if the key has not changed since `revision`; 0 means that it must not exist. */
export async function putUnchanged(key: Base64, value: Base64, lease: string | undefined, revision: string): Promise<KeyValue | undefined> {
  const reply = await call<Txn>('kv/txn', {
    compare: [{ key, target: 'MOD', result: 'EQUAL', mod_revision: revision }],
    success: [{ request_put: { key, value, lease: lease ?? '0' } }],
    failure: [{ request_range: { key } }],
  });
  return reply.succeeded ? undefined : (reply.responses?.[0]?.response_range?.kvs?.[0] ?? { key });
}

export function KeyDetail({ name, onBack, onChange }: Props) {
  const { data, error, refresh } = useRead((signal) => call<Range>('kv/range', { key: name, serializable: true }, signal), [name], { interval: 3000 });
  const [tab, setTab] = useState<'value' | 'history'>('value');
  const [edited, setEdited] = useState<KeyValue>();
  const [deleted, setDeleted] = useState<KeyValue>();
  const kv = data?.kvs?.[0];
  const changed = () => {
    refresh();
    onChange();
  };
  return (
    <>
      <div class="title">
        <button type="button" class="back" onClick={onBack} aria-label="Back to the tree">
          ‹
        </button>
        <h1 class="key">{keyText(name)}</h1>
        {canEdit && kv && !edited && (
          <>
            <button type="button" onClick={() => setEdited(kv)} disabled={!formsOf(toBytes(kv.value ?? '')).includes('Text')}>
              Edit
            </button>
            <button type="button" class="danger" onClick={() => setDeleted(kv)}>
              Delete
            </button>
          </>
        )}
      </div>
      {error && <Problem error={error} />}
      {kv && (
        <dl class="facts">
          <Fact name="Size">{size(toBytes(kv.value ?? '').length)}</Fact>
          <Fact name="Version">{count(number(kv.version))}</Fact>
          <Fact name="Created at">{kv.create_revision}</Fact>
          <Fact name="Changed at">{kv.mod_revision}</Fact>
          {kv.lease && kv.lease !== '0' && <Lease id={kv.lease} />}
        </dl>
      )}
      <div class="tabs" role="tablist">
        {(['value', 'history'] as const).map((title) => (
          <button key={title} type="button" role="tab" aria-selected={tab === title} onClick={() => setTab(title)}>
            {title === 'value' ? 'Value' : 'History'}
          </button>
        ))}
      </div>
      {tab === 'history' ? (
        <KeyHistory name={name} revision={kv?.mod_revision ?? '0'} onChange={changed} />
      ) : edited ? (
        <Editor
          kv={edited}
          onClose={() => {
            setEdited(undefined);
            refresh();
          }}
        />
      ) : kv ? (
        <ValueView value={toBytes(kv.value ?? '')} />
      ) : (
        data && <Deletion name={name} />
      )}
      {deleted && (
        <Question
          title="Delete this key?"
          action="Delete"
          isDangerous
          onConfirm={async () => {
            const reply = await call<Txn>('kv/txn', {
              compare: [{ key: name, target: 'MOD', result: 'EQUAL', mod_revision: deleted.mod_revision }],
              success: [{ request_delete_range: { key: name } }],
            });
            if (!reply.succeeded) throw new Error('The key has changed in the meantime. Reload it and try again.');
            changed();
          }}
          onClose={() => setDeleted(undefined)}
        >
          <p class="key">{keyText(name)}</p>
        </Question>
      )}
    </>
  );
}

function Fact({ name, children }: { name: string; children: preact.ComponentChildren }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}

function Lease({ id }: { id: string }) {
  const { data } = useRead((signal) => call<TimeToLive>('lease/timetolive', { ID: id }, signal), [id], { interval: 3000 });
  return (
    <Fact name="Lease">
      {hex(id)}
      {data && `, ends in ${duration(number(data.TTL))}`}
    </Fact>
  );
}

function Editor({ kv, onClose }: { kv: KeyValue; onClose: () => void }) {
  const [text, setText] = useState(textOf(toBytes(kv.value ?? '')) ?? '');
  const [base, setBase] = useState(kv);
  const [theirs, setTheirs] = useState<KeyValue>();
  const [error, setError] = useState<Error>();
  const save = async (event: Event) => {
    event.preventDefault();
    try {
      const other = await putUnchanged(kv.key, fromText(text), base.lease, base.mod_revision ?? '0');
      setError(undefined);
      setTheirs(other);
      if (!other) onClose();
    } catch (failure) {
      setError(failure as Error);
    }
  };
  return (
    <form class="editor" onSubmit={save}>
      <textarea
        aria-label="Value"
        spellcheck={false}
        autofocus
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
        onKeyDown={(event) => {
          if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) void save(event);
          if (event.key === 'Escape') onClose();
        }}
      />
      {error && <Problem error={error} />}
      {theirs && (
        <div class="notice bad" role="alert">
          <strong>This key has changed in the meantime.</strong> From theirs to yours:
          <Differences before={textOf(toBytes(theirs.value ?? '')) ?? ''} after={text} />
          <button
            type="button"
            onClick={() => {
              setBase({ ...theirs, lease: theirs.lease ?? '0' });
              setTheirs(undefined);
            }}
          >
            Go on with mine
          </button>
          <button type="button" onClick={() => setText(textOf(toBytes(theirs.value ?? '')) ?? '')}>
            Take theirs
          </button>
        </div>
      )}
      <div class="actions">
        <button type="button" onClick={onClose}>
          Cancel
        </button>
        <button type="submit" class="primary" disabled={theirs !== undefined} title="Ctrl+Enter">
          Save
        </button>
      </div>
    </form>
  );
}
