// The requests that start before anything is rendered: the session, then the data of the Overview page.

import { openSession } from './api/session';
import { readReplies, type Replies } from './pages/cluster/replies';
import { isEtcdctl } from './settings';

interface Preload {
  session: Promise<void>;
  /** Yields undefined on failure. The page then reads again, and handles the error. */
  replies?: Promise<Replies | undefined>;
}

declare global {
  /** Global, because `inline.ts` is bundled with its own copy of this module. */
  var retcdPreload: Preload | undefined;
}

const OVERVIEW_FRAGMENT = /^#?\/?(cluster|token=.*)?$/;

/** Starts the requests, unless they have been started. */
export function preload(): Preload {
  if (globalThis.retcdPreload) return globalThis.retcdPreload;
  const started: Preload = { session: isEtcdctl ? openSession() : Promise.resolve() };
  if (OVERVIEW_FRAGMENT.test(location.hash)) started.replies = started.session.then(() => readReplies()).catch(() => undefined);
  // The replies would be stale after a visit to another page.
  addEventListener('hashchange', () => delete started.replies);
  return (globalThis.retcdPreload = started);
}

/** Returns the replies only once. */
export function takePreloaded(): Preload['replies'] {
  const { replies } = preload();
  delete preload().replies;
  return replies;
}
