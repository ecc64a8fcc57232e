// The place in the console is the fragment of the address: `#/keys?key=app/color`.

import { useEffect, useMemo, useState } from 'preact/hooks';
import { discardDrafts } from './drafts';

export interface Place {
  page: string;
  query: URLSearchParams;
}

function placeOf(hash: string): Place {
  const [page = '', ...query] = hash.replace(/^#\/?/, '').split('?');
  return { page, query: new URLSearchParams(query.join('?')) };
}

function mayMove(from: Place, to: Place): boolean {
  if (from.page !== to.page) return discardDrafts();
  return from.query.get('key') === to.query.get('key') || discardDrafts(['edit']);
}

export function usePlace(): Place {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => {
    let shown = hash;
    const follow = (): void => {
      if (mayMove(placeOf(shown), placeOf(location.hash))) setHash((shown = location.hash));
      // The event cannot be canceled. After Back, replacing would overwrite the previous entry.
      else history.pushState(null, '', shown);
    };
    // The place may have changed since it was first read.
    follow();
    addEventListener('hashchange', follow);
    return () => removeEventListener('hashchange', follow);
  }, []);
  return useMemo(() => placeOf(hash), [hash]);
}

/** The address of a page; empty settings are left out. */
export function linkTo(page: string, settings: Record<string, string> = {}): string {
  const query = new URLSearchParams(Object.entries(settings).filter(([, value]) => value !== ''));
  return `#/${page}${query.size > 0 ? `?${query}` : ''}`;
}

export function go(page: string, settings: Record<string, string> = {}): void {
  location.hash = linkTo(page, settings);
}

/** Like `go` for what is typed: takes effect at once, and adds nothing to the browser's history. */
export function replace(page: string, settings: Record<string, string>): void {
  history.replaceState(null, '', linkTo(page, settings));
  dispatchEvent(new HashChangeEvent('hashchange'));
}
