// The frame around all pages: header, login, and trouble of the member that affects every page.

import { useEffect, useLayoutEffect, useState } from 'preact/hooks';
import { call, logOut, type Refused, user, whenLoginNeeded } from './api/client';
import { useRead } from './api/hooks';
import { visible } from './api/invisible';
import { LeaderContext } from './api/leader';
import { alarmsOf, hex, type Reply, type Status } from './api/messages';
import { readRights, RightsContext } from './api/rights';
import { hideToken } from './api/session';
import { discardDrafts, setDraftOwner } from './drafts';
import { Header } from './header';
import { linkTo, usePlace } from './location';
import { Login } from './pages/login';
import { Page, type PageName, PAGES } from './pages/pages';
import { clusterName, isEtcdctl } from './settings';

/** How long the frame's own work waits for the browser to paint a preloaded page. */
const PAINT_MS = 200;
/** A request to a hanging server or over a dead link does not fail, so a late status is reported too. */
const OVERDUE_SECONDS = 5;

/** `clusterId` is given if the Overview page has been preloaded. */
export function App({ clusterId }: { clusterId: string | undefined }) {
  const { page, query } = usePlace();
  const name = Object.hasOwn(PAGES, page) ? (page as PageName) : 'cluster';
  const [needsLogin, setNeedsLogin] = useState(false);
  // etcdctl has the credentials, so its console has no login form.
  const [denial, setDenial] = useState<Refused>();
  useLayoutEffect(() => whenLoginNeeded(isEtcdctl ? setDenial : () => setNeedsLogin(true)), []);
  const delay = clusterId ? PAINT_MS : 0;
  const [isOverdue, setOverdue] = useState(false);
  const status = useRead(
    (signal) => {
      const timer = setTimeout(() => setOverdue(true), OVERDUE_SECONDS * 1000);
      // The state of authentication is all that a member tells before a login. Asking for it writes to the log, so that is done once.
      return call<Reply & Status>(needsLogin ? 'auth/status' : 'maintenance/status', {}, signal).finally(() => {
        clearTimeout(timer);
        setOverdue(false);
      });
    },
    [needsLogin],
    needsLogin ? {} : { delay, interval: 2000 },
  );
  const rights = useRead(readRights, [needsLogin], { delay }).data;
  const id = status.data?.header?.cluster_id ?? clusterId;
  const cluster = visible(clusterName) || (id ? hex(id) : '');
  useEffect(() => {
    document.title = [PAGES[name].title, cluster, 'retcd'].filter((part) => part !== '').join(' · ');
  }, [name, cluster]);
  useEffect(() => void setTimeout(hideToken, delay), []);
  useEffect(() => scrollTo(0, 0), [name]);
  if (denial && !(status.data && !status.error)) return <Denied error={denial} />;
  const finishLogin = (): void => {
    setDraftOwner(user());
    setNeedsLogin(false);
  };
  const trouble = !needsLogin && name !== 'cluster' && troubleOf(status.data, status.error);
  return (
    <RightsContext.Provider value={rights}>
      <Header
        cluster={cluster}
        page={name}
        onLogOut={() => {
          if (!discardDrafts()) return;
          logOut();
          setNeedsLogin(true);
        }}
      />
      <main class={needsLogin ? undefined : name}>
        {isOverdue && !status.error && (
          <p class="notice bad trouble" role="alert">
            {isEtcdctl ? 'etcdctl console' : 'This member'} has not answered for more than {OVERDUE_SECONDS} seconds. What you see may be old.
          </p>
        )}
        {trouble && (
          <p class="notice bad trouble" role="alert">
            {trouble} <a href={linkTo('cluster')}>What to do</a>
          </p>
        )}
        <LeaderContext.Provider value={!status.data || (!status.error && status.data.leader !== undefined)}>
          {needsLogin ? <Login trouble={status.error} onDone={finishLogin} /> : <Page key={name} name={name} query={query} />}
        </LeaderContext.Provider>
      </main>
    </RightsContext.Provider>
  );
}

function Denied({ error }: { error: Refused }) {
  return (
    <main>
      <div class="notice bad" role="alert">
        <h1>No access</h1>
        {error.message.includes('etcdctl console') ? (
          <p>
            Each URL of <code>etcdctl console</code> admits one browser, and ends when the command stops. Open the newest URL that it has printed.
          </p>
        ) : (
          <p>
            The cluster refuses etcdctl's credentials ({error.message}). Start <code>etcdctl console</code> again with <code>--user</code> or another certificate.
          </p>
        )}
      </div>
    </main>
  );
}

function troubleOf(status: Status | undefined, error: Error | undefined): string | undefined {
  if (!status) return undefined;
  if (error) return `${isEtcdctl ? error.message.replace(/\.?$/, '.') : 'This member has stopped answering.'} What you see may be old.`;
  if (!status.leader) {
    const subject = isEtcdctl ? "No member has a leader. You see one member's" : 'This member has no leader. You see its own';
    return `${subject} copy of the data, which may be old, and nothing can be changed.`;
  }
  const [first] = alarmsOf(status);
  return first && `The alarm ${first.alarm} is raised, and writes are refused.`;
}
