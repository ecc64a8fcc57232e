// The frame around all pages: navigation, state of the cluster, login.

import { useEffect, useState } from 'preact/hooks';
import { logOut, user, whenLoginNeeded } from './api/client';
import { linkTo, usePlace } from './location';
import { canEdit } from './mode';
import { Access } from './pages/access/access';
import { Cluster } from './pages/cluster/cluster';
import { Keys } from './pages/keys/keys';
import { Leases } from './pages/leases';
import { Load } from './pages/load';
import { Login } from './pages/login';
import { Space } from './pages/space';
import { Watch } from './pages/watch';
import { nextTheme, theme } from './parts/theme';

const PAGES = {
  cluster: { title: 'Cluster', content: Cluster },
  keys: { title: 'Keys', content: Keys },
  watch: { title: 'Watch', content: Watch },
  space: { title: 'Space', content: Space },
  leases: { title: 'Leases', content: Leases },
  access: { title: 'Access', content: Access },
  load: { title: 'Load', content: Load },
};

export function App() {
  const { page, query } = usePlace();
  const [needsLogin, setNeedsLogin] = useState(false);
  const [shownTheme, setShownTheme] = useState(theme);
  useEffect(() => whenLoginNeeded(() => setNeedsLogin(true)), []);
  const name = page in PAGES ? (page as keyof typeof PAGES) : 'cluster';
  const { title, content: Content } = PAGES[name];
  useEffect(() => {
    document.title = `${title} · etcd`;
  }, [title]);
  useEffect(() => {
    const search = (event: KeyboardEvent) => {
      const isTyping = event.target instanceof HTMLElement && event.target.matches('input, textarea, select');
      if (event.key !== '/' || isTyping || event.ctrlKey || event.metaKey) return;
      const field = document.querySelector<HTMLInputElement>('main input[type=search]');
      if (!field) {
        location.hash = linkTo('keys');
        return;
      }
      event.preventDefault();
      field.focus();
      field.select();
    };
    addEventListener('keydown', search);
    return () => removeEventListener('keydown', search);
  }, []);
  return (
    <>
      <header>
        <a class="brand" href={linkTo('cluster')}>
          etcd
        </a>
        <nav aria-label="Pages">
          {Object.entries(PAGES).map(([path, { title: text }]) => (
            <a key={path} href={linkTo(path)} aria-current={path === name ? 'page' : undefined}>
              {text}
            </a>
          ))}
        </nav>
        <div class="who">
          {!canEdit && (
            <span class="tag" title="The member was started without --console=edit">
              read only
            </span>
          )}
          {user() && (
            <button
              type="button"
              onClick={() => {
                logOut();
                setNeedsLogin(true);
              }}
            >
              Log out {user()}
            </button>
          )}
          <button type="button" onClick={() => setShownTheme(nextTheme())} title="Change the colors">
            {{ system: 'Auto', light: 'Light', dark: 'Dark' }[shownTheme]}
          </button>
        </div>
      </header>
      <main class={name}>{needsLogin ? <Login onDone={() => setNeedsLogin(false)} /> : <Content query={query} />}</main>
    </>
  );
}
