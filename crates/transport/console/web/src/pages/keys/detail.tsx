// One key: its facts, its value and its versions.

import { useContext, useEffect, useMemo, useState } from 'preact/hooks';
import { type Base64, keyText } from '../../api/bytes';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { useNeedsLeader } from '../../api/leader';
import { type Child, type Children, hex, type KeyValue, number, type Range, type TimeToLive } from '../../api/messages';
import { RightsContext, useMayWrite } from '../../api/rights';
import { drafts } from '../../drafts';
import { Question } from '../../parts/dialog';
import { KeyName, NAME_MAX } from '../../parts/name';
import { Fact, Problem } from '../../parts/notes';
import { useSecrets } from '../../parts/secrets';
import { count, duration, size } from '../../parts/text';
import { ValueView } from '../../parts/value-view';
import { canEdit } from '../../settings';
import { storedText } from '../../values/reading';
import { envelopeOf, holdsSecret } from '../../values/recognize';
import { DeletedKey } from './deleted';
import { Editor } from './editor';
import { KeyHistory } from './history';
import { Restore } from './restore';
import { deleteUnchanged } from './writes';

interface Props {
  name: Base64;
  onBack: () => void;
  /** Keys have come or gone. */
  onChange: () => void;
  /** The key as the tree would list it now. */
  onListed: (child: Child) => void;
}

const INTERVAL_MS = 3000;

export function KeyDetail({ name, onBack, onChange, onListed }: Props) {
  const { data, error, refresh } = useRead((signal) => call<Range>('kv/range', { key: name, serializable: true }, signal), [name], { interval: INTERVAL_MS });
  const rights = useContext(RightsContext);
  const mayWrite = useMayWrite()({ key: name });
  const leaderGuard = useNeedsLeader();
  const secrets = useSecrets();
  const [tab, setTab] = useState<'Value' | 'History'>('Value');
  const [isWhole, setWhole] = useState(false);
  const [edited, setEdited] = useState<KeyValue | undefined>(drafts.edit?.base);
  const [deleted, setDeleted] = useState<KeyValue>();
  const [restored, setRestored] = useState<{ version: KeyValue; current: KeyValue }>();
  const kv = data?.kvs?.[0];
  const value = kv?.value ?? '';
  const length = [...keyText(name)].length;
  const isText = storedText(value) !== undefined && !envelopeOf(value);
  const hasHiddenSecret = useMemo(() => holdsSecret(name, value), [name, value]) && !secrets.areShown;
  const restore = mayWrite ? (version: KeyValue) => setRestored({ version, current: kv ?? { key: name } }) : undefined;
  return (
    <>
      <div class="title">
        <button type="button" class="back" onClick={onBack} aria-label="Back to keys">
          ‹
        </button>
        <h1>
          <KeyName name={name} max={isWhole ? Infinity : NAME_MAX} />
        </h1>
        {mayWrite && kv && !edited && (
          <div class="bar">
            {isText && (
              <button
                type="button"
                {...leaderGuard}
                onClick={() => {
                  if (hasHiddenSecret) secrets.show(true);
                  setTab('Value');
                  setEdited(kv);
                }}
              >
                {hasHiddenSecret ? 'Show and edit' : 'Edit'}
              </button>
            )}
            <button type="button" class="danger" {...leaderGuard} onClick={() => setDeleted(kv)}>
              Delete
            </button>
          </div>
        )}
      </div>
      {length > NAME_MAX && (
        <button type="button" class="link" onClick={() => setWhole(!isWhole)}>
          {isWhole ? 'Shorten the key' : `Show all ${count(length)} characters of the key`}
        </button>
      )}
      {error && <Problem error={error} />}
      {kv && <Facts kv={kv} onListed={onListed} />}
      {data && canEdit && rights && !mayWrite && <p class="dim">Your roles do not allow changing this key.</p>}
      {data && (
        <div class="tabs" role="tablist">
          {(['Value', 'History'] as const).map((title) => (
            <button key={title} type="button" role="tab" aria-selected={tab === title} onClick={() => setTab(title)}>
              {title}
            </button>
          ))}
        </div>
      )}
      {edited && (
        <Editor
          kv={edited}
          secrets={secrets}
          isHidden={tab !== 'Value'}
          onClose={() => {
            drafts.edit = undefined;
            setEdited(undefined);
            refresh();
          }}
        />
      )}
      {data && tab === 'History' && <KeyHistory name={name} revision={kv?.mod_revision} secrets={secrets} onRestore={restore} />}
      {data && tab === 'Value' && !edited && (kv ? <ValueView kv={kv} secrets={secrets} /> : <DeletedKey name={name} secrets={secrets} onRestore={restore} />)}
      {deleted && (
        <Question
          title="Delete this key?"
          action="Delete"
          isDangerous
          onConfirm={() => deleteUnchanged(deleted).then(onChange)}
          onClose={() => {
            setDeleted(undefined);
            refresh();
          }}
        >
          <KeyName name={name} />
          <p>Its value stays in the history until the next compaction.</p>
        </Question>
      )}
      {restored && (
        <Restore
          {...restored}
          secrets={secrets}
          onDone={onChange}
          onClose={() => {
            setRestored(undefined);
            refresh();
          }}
        />
      )}
    </>
  );
}

function Facts({ kv, onListed }: { kv: KeyValue } & Pick<Props, 'onListed'>) {
  // The size that the tree and the Space page count. A user who may read only this key does not get it.
  const { data } = useRead((signal) => call<Children>('inspection/children', { prefix: kv.key, limit: 1 }, signal), [kv.key], { version: kv.mod_revision });
  const child = data?.children?.find(({ name }) => name === kv.key);
  useEffect(() => child && onListed(child), [child]);
  return (
    <dl class="facts">
      <Fact name="Value size">{size(atob(kv.value ?? '').length)}</Fact>
      {child?.bytes && <Fact name="Stored size">{size(number(child.bytes))}</Fact>}
      <Fact name="Version">{count(number(kv.version))}</Fact>
      <Fact name="Create revision">{kv.create_revision}</Fact>
      <Fact name="Mod revision">{kv.mod_revision}</Fact>
      {kv.lease && <Lease id={kv.lease} />}
    </dl>
  );
}

function Lease({ id }: { id: string }) {
  const { data, error } = useRead((signal) => call<TimeToLive>('lease/timetolive', { ID: id }, signal), [id], { interval: INTERVAL_MS });
  return (
    <Fact name="Lease">
      {hex(id)}
      {data && !error && `, expires in ${duration(Math.max(0, number(data.TTL)))}`}
    </Fact>
  );
}
