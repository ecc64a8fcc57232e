import './styles/index.css';
import { render } from 'preact';
import { user } from './api/client';
import { App } from './app';
import { guardDrafts, setDraftOwner } from './drafts';
import { applyTheme } from './parts/theme';
import { preload } from './preload';
import { listenForSearchKey } from './search-key';

/** Painting an empty frame first would delay the content, so the frame appears alone only if the cluster takes longer than this. */
const PRELOAD_WAIT_MS = 100;

async function start(): Promise<void> {
  const { session, replies } = preload();
  applyTheme();
  listenForSearchKey();
  guardDrafts();
  await session;
  setDraftOwner(user());
  const timeout = new Promise<undefined>((resolve) => setTimeout(resolve, PRELOAD_WAIT_MS));
  const first = await Promise.race([replies, timeout]);
  const root = document.getElementById('app');
  if (root) render(<App clusterId={first?.overview.header?.cluster_id} />, root);
}

void start();
