// The tree of keys, and the one that is chosen.

import { useCallback, useState } from 'preact/hooks';
import { type Base64, keyOf, keyText } from '../../api/bytes';
import { go } from '../../location';
import { canEdit } from '../../settings';
import { Nothing } from '../../parts/notes';
import { KeyDetail } from './detail';
import { DeletePrefix, NewKey } from './dialogs';
import { KeyTree } from './tree';

const SEPARATORS = ['/', '.', ':', '-'];

export function Keys({ query }: { query: URLSearchParams }) {
  const chosen = query.get('key') ?? '';
  const key: Base64 | undefined = chosen === '' ? undefined : keyOf(chosen);
  const prefix = query.get('prefix') ?? '';
  const separator = query.get('separator') ?? '/';
  const [round, setRound] = useState(0);
  const [isNew, setNew] = useState(false);
  const [deleted, setDeleted] = useState<Base64>();
  const changed = useCallback(() => setRound((number) => number + 1), []);
  const choose = (other: Base64 | undefined) =>
    go('keys', { key: other === undefined ? '' : keyText(other), prefix, separator: separator === '/' ? '' : separator });
  return (
    <div class={`panes ${key === undefined ? '' : 'has-choice'}`}>
      <section class="list" aria-label="Keys">
        <div class="bar">
          <input
            type="search"
            aria-label="Keys that begin with"
            placeholder="Begins with…  ( / )"
            value={prefix}
            onInput={(event) => go('keys', { key: chosen, prefix: event.currentTarget.value, separator: query.get('separator') ?? '' })}
            onKeyDown={(event) => {
              if (event.key === 'ArrowDown') document.querySelector<HTMLElement>('.tree')?.focus();
              if (event.key === 'Enter' && prefix !== '') choose(keyOf(prefix));
            }}
          />
          <select
            aria-label="Separator"
            title="What ends the parts of a key"
            value={separator}
            onChange={(event) => go('keys', { key: chosen, prefix, separator: event.currentTarget.value })}
          >
            {SEPARATORS.map((text) => (
              <option key={text}>{text}</option>
            ))}
          </select>
          {canEdit && (
            <button type="button" onClick={() => setNew(true)}>
              New
            </button>
          )}
        </div>
        <KeyTree
          key={`${prefix} ${separator} ${round}`}
          prefix={keyOf(prefix)}
          separator={separator}
          chosen={key}
          onChoose={choose}
          onDelete={canEdit ? setDeleted : undefined}
        />
      </section>
      <section class="detail" aria-label="Key">
        {key === undefined ? (
          <Nothing>Choose a key. The arrow keys move in the tree, and / searches. Enter opens the key with exactly that name, also a deleted one.</Nothing>
        ) : (
          <KeyDetail key={key} name={key} onBack={() => choose(undefined)} onChange={changed} />
        )}
      </section>
      {isNew && (
        <NewKey
          beginning={prefix}
          onClose={(made) => {
            setNew(false);
            if (made !== undefined) {
              changed();
              choose(made);
            }
          }}
        />
      )}
      {deleted !== undefined && (
        <DeletePrefix
          prefix={deleted}
          onClose={(isDone) => {
            setDeleted(undefined);
            if (isDone) changed();
          }}
        />
      )}
    </div>
  );
}
