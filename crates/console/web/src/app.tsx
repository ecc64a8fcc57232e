// The frame around all pages: header, login, and trouble of the member that affects every page.

import { useEffect, useState } from 'preact/hooks';
import { call, logOut, whenLoginNeeded } from './api/client';
import { useRead } from './api/hooks';
import { visible } from './api/invisible';
import { LeaderContext } from './api/leader';
import { alarmsOf, hex, type Reply, type Status } from './api/messages';
import { readRights, RightsContext } from './api/rights';
import { Header } from './header';
import { linkTo, usePlace } from './location';
import { Login } from './pages/login';
import { Page, type PageName, PAGES } from './pages/pages';
import { clusterName } from './settings';

export function App() {
  const { page, query } = usePlace();
  const name = Object.hasOwn(PAGES, page) ? (page as PageName) : 'cluster';
  const [needsLogin, setNeedsLogin] = useState(false);
  useEffect(() => whenLoginNeeded(() => setNeedsLogin(true)), []);
  const status = useRead(
    // The state of authentication is all that a member tells before a login. Asking for it writes to the log, so that is done once.
    (signal) => call<Reply & Status>(needsLogin ? 'auth/status' : 'maintenance/status', {}, signal),
    [needsLogin],
    needsLogin ? {} : { interval: 2000 },
  );
  const rights = useRead(readRights, [needsLogin]).data;
  const id = status.data?.header?.cluster_id;
  const cluster = visible(clusterName) || (id ? hex(id) : '');
  useEffect(() => {
    document.title = [PAGES[name].title, cluster, 'etcd'].filter((part) => part !== '').join(' · ');
  }, [name, cluster]);
  useEffect(() => scrollTo(0, 0), [name]);
  const trouble = !needsLogin && name !== 'cluster' && troubleOf(status.data, status.error);
  return (
    <RightsContext.Provider value={rights}>
      <Header
        cluster={cluster}
        page={name}
        onLogOut={() => {
          logOut();
          setNeedsLogin(true);
        }}
      />
      <main class={needsLogin ? undefined : name}>
        {trouble && (
          <p class="notice bad trouble" role="alert">
            {trouble} <a href={linkTo('cluster')}>What to do</a>
          </p>
        )}
        <LeaderContext.Provider value={!status.data || (!status.error && status.data.leader !== undefined)}>
          {needsLogin ? <Login trouble={status.error} onDone={() => setNeedsLogin(false)} /> : <Page key={name} name={name} query={query} />}
        </LeaderContext.Provider>
      </main>
    </RightsContext.Provider>
  );
}

function troubleOf(status: Status | undefined, error: Error | undefined): string | undefined {
  if (!status) return undefined;
  if (error) return 'This member has stopped answering. What you see may be old.';
  if (!status.leader) return 'This member has no leader. You see its own copy of the data, which may be old, and nothing can be changed.';
  const [first] = alarmsOf(status);
  return first && `The alarm ${first.alarm} is raised, and writes are refused.`;
}
