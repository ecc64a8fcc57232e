// The Keys page: the tree or what a search has found, and the key that is chosen.

import { useEffect, useRef, useState } from 'preact/hooks';
import { type Base64, keyOf, keyText } from '../../api/bytes';
import { useNeedsLeader } from '../../api/leader';
import type { Child } from '../../api/messages';
import { useMayWrite } from '../../api/rights';
import { drafts } from '../../drafts';
import { go, linkTo, replace } from '../../location';
import { KeyName } from '../../parts/name';
import { Nothing } from '../../parts/notes';
import { useSearchKey } from '../../search-key';
import { KeyDetail } from './detail';
import { DeletePrefix, NewKey } from './dialogs';
import { lastEvent } from './matches';
import { KeySearch } from './search';
import { KeyTree } from './tree';

const SEPARATORS = ['/', '.', ':', '-'];

export function Keys({ query }: { query: URLSearchParams }) {
  const settings = Object.fromEntries(query);
  const { key: chosen = '', prefix = '', find = '', deleted = '' } = settings;
  const separator = SEPARATORS.find((text) => text === settings['separator']) ?? '/';
  const key = chosen === '' ? undefined : keyOf(chosen);
  const mayWrite = useMayWrite();
  const leaderGuard = useNeedsLeader();
  const [round, setRound] = useState(0);
  const [isNew, setNew] = useState(drafts.newKey !== undefined);
  const [doomed, setDoomed] = useState<Base64>();
  const [listed, setListed] = useState<Child>();
  const panes = useRef<HTMLDivElement>(null);
  useSearchKey();
  usePageKeys(panes);
  const changed = () => setRound((number) => number + 1);
  const linkOf = (other: Base64) => linkTo('keys', { ...settings, key: keyText(other) });
  const choose = (other: Base64) => void (location.hash = linkOf(other));
  const openBestMatch = async () => {
    const exists = await lastEvent(keyOf(find)).catch(() => undefined);
    if (exists) choose(keyOf(find));
    else panes.current?.querySelector<HTMLElement>('.found a')?.click();
  };
  return (
    <div ref={panes} class={`panes ${key === undefined ? '' : 'has-choice'}`}>
      <section class="list" aria-label="Keys">
        <div class="bar">
          <input
            type="search"
            aria-label="Search keys"
            placeholder="Search keys…  ( / )"
            autocapitalize="off"
            spellcheck={false}
            value={find}
            onInput={(event) => replace('keys', { ...settings, find: event.currentTarget.value })}
            onKeyDown={(event) => {
              if (event.key === 'Enter' && find !== '') void openBestMatch();
              if (event.key !== 'ArrowDown') return;
              event.preventDefault();
              panes.current?.querySelector<HTMLElement>('.tree, .found a')?.focus();
            }}
          />
          {mayWrite() && (
            <button type="button" {...leaderGuard} onClick={() => setNew(true)}>
              New
            </button>
          )}
        </div>
        <div class="bar">
          <label class="check">
            <input type="checkbox" checked={deleted !== ''} onChange={(event) => replace('keys', { ...settings, deleted: event.currentTarget.checked ? 'only' : '' })} />
            Only deleted keys
          </label>
          <label class="check end">
            Separator
            <select title="The character that separates the levels of the tree" value={separator} onChange={(event) => go('keys', { ...settings, separator: event.currentTarget.value })}>
              {SEPARATORS.map((text) => (
                <option key={text}>{text}</option>
              ))}
            </select>
          </label>
        </div>
        {prefix !== '' && (
          <div class="bar">
            <p>
              Only keys with the prefix <KeyName name={keyOf(prefix)} />. <a href={linkTo('keys', { ...settings, prefix: '' })}>Show all</a>
            </p>
          </div>
        )}
        {find === '' && deleted === '' ? (
          <KeyTree key={round} prefix={keyOf(prefix)} separator={separator} chosen={key} listed={listed} onChoose={choose} onDelete={setDoomed} />
        ) : (
          <KeySearch key={`${prefix} ${deleted} ${find}`} prefix={keyOf(prefix)} text={find} onlyDeleted={deleted !== ''} round={round} chosen={key} linkOf={linkOf} />
        )}
      </section>
      <section key={key} class="detail" aria-label="Key" tabIndex={0}>
        {key === undefined ? (
          <>
            <h1 class="unseen">Keys</h1>
            <Nothing>Select a key. Use the arrow keys to move in the tree, and press / to search for any part of a key.</Nothing>
          </>
        ) : (
          <KeyDetail name={key} onBack={() => go('keys', { ...settings, key: '' })} onChange={changed} onListed={setListed} />
        )}
      </section>
      {isNew && (
        <NewKey
          beginning={prefix}
          onDone={(made) => {
            changed();
            choose(made);
          }}
          onClose={() => {
            drafts.newKey = undefined;
            setNew(false);
          }}
        />
      )}
      {doomed !== undefined && <DeletePrefix prefix={doomed} onDone={changed} onClose={() => setDoomed(undefined)} />}
    </div>
  );
}

/** The window does not scroll on this page. While no pane has the focus, Page Down and Page Up go to the open key, or else to the list. */
function usePageKeys(panes: { current: HTMLElement | null }): void {
  useEffect(() => {
    const press = (event: KeyboardEvent) => {
      const direction = { PageDown: 1, PageUp: -1 }[event.key];
      if (!direction || event.ctrlKey || (event.target as Element).closest('.tree, .found, .detail, dialog, select')) return;
      const pane = panes.current?.querySelector(panes.current.matches('.has-choice') ? '.detail' : '.tree, .found');
      event.preventDefault();
      pane?.scrollBy(0, direction * 0.9 * pane.clientHeight);
    };
    addEventListener('keydown', press);
    return () => removeEventListener('keydown', press);
  }, []);
}
