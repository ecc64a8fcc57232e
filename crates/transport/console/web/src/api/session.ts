// The session with `etcdctl console`, which the one-time token in its URL opens.
//
// Local storage belongs to one origin including its port, so other tabs share the session and other servers never get it.

const KEPT = 'retcd-session';

interface Session {
  session: string;
  /** The user as whom etcdctl calls the members, if it knows the name. */
  user?: string | null;
}

export function session(): Session | undefined {
  const kept = localStorage.getItem(KEPT);
  return kept ? (JSON.parse(kept) as Session) : undefined;
}

const tokenInUrl = () => /^#token=(\w+)/.exec(location.hash)?.[1];

/** Exchanges the token in the URL, if there is one. With a used token the session stays as it is, and the first call fails without one. */
export async function openSession(): Promise<void> {
  // A new URL that is pasted into an open tab changes only the fragment.
  addEventListener('hashchange', () => tokenInUrl() && location.reload());
  const token = tokenInUrl();
  if (!token) return;
  const response = await fetch('session', { method: 'POST', headers: { Authorization: token } }).catch(() => undefined);
  if (response?.ok) localStorage.setItem(KEPT, await response.text());
}

/** Removes the used token from the address bar. */
export function hideToken(): void {
  if (tokenInUrl()) history.replaceState(null, '', '#/');
}
