// The table of pages. All but the first are loaded when they are opened.

import type { ComponentType } from 'preact';
import { useErrorBoundary } from 'preact/hooks';
import { useRead } from '../api/hooks';
import { Cluster } from './cluster/cluster';

type Content = ComponentType<{ query: URLSearchParams }>;

export const PAGES = {
  cluster: { title: 'Overview', load: async () => Cluster },
  load: { title: 'Load', load: async () => (await import('./load')).Load },
  clients: { title: 'Clients', load: async () => (await import('./clients')).Clients },
  keys: { title: 'Keys', load: async () => (await import('./keys/keys')).Keys },
  watch: { title: 'Watch', load: async () => (await import('./watch')).Watch },
  space: { title: 'Space', load: async () => (await import('./space')).Space },
  leases: { title: 'Coordination', load: async () => (await import('./coordination/coordination')).Coordination },
  access: { title: 'Access', load: async () => (await import('./access/access')).Access },
} satisfies Record<string, { title: string; load: () => Promise<Content> }>;

export type PageName = keyof typeof PAGES;

export function Page({ name, query }: { name: PageName; query: URLSearchParams }) {
  const { data: Content, error } = useRead<Content>(PAGES[name].load, [name]);
  const [crash] = useErrorBoundary((failure) => console.error(failure));
  if (!error && !crash) return Content ? <Content query={query} /> : null;
  // A browser does not ask again for a module that it has failed to load.
  return (
    <div class="notice bad" role="alert">
      <p>This page cannot be shown. The console's server may be down, or may have been upgraded since the console was opened.</p>
      <button type="button" onClick={() => location.reload()}>
        Reload
      </button>
    </div>
  );
}
