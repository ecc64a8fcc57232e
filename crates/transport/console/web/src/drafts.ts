// Unsaved edits. They are kept outside the components, so that they survive an expired login.

import type { KeyValue } from './api/messages';

interface Drafts {
  /** The editor's text, and the version that it is based on. */
  edit?: { base: KeyValue; text: string } | undefined;
  newKey?: { name: string; value: string } | undefined;
}

export const drafts: Drafts = {};

let owner: string | undefined;

/** Drops the drafts if another user has logged in. */
export function setDraftOwner(user: string | undefined): void {
  if (owner !== undefined && user !== owner) drafts.edit = drafts.newKey = undefined;
  owner = user;
}

/** Asks before it drops drafts. Returns false if the user keeps them. */
export function discardDrafts(kinds: (keyof Drafts)[] = ['edit', 'newKey']): boolean {
  if (kinds.some((kind) => drafts[kind]) && !confirm('Discard your unsaved changes?')) return false;
  for (const kind of kinds) drafts[kind] = undefined;
  return true;
}

/** Makes the browser ask before it closes or reloads a tab with a draft. */
export function guardDrafts(): void {
  addEventListener('beforeunload', (event) => {
    if (drafts.edit || drafts.newKey) event.preventDefault();
  });
}
