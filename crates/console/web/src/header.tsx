// The header of all pages: which cluster and member this is, the navigation, the user.

import { useState } from 'preact/hooks';
import { user } from './api/client';
import { visible } from './api/invisible';
import { linkTo } from './location';
import { type PageName, PAGES } from './pages/pages';
import { textColorOn } from './parts/color';
import { nextTheme, theme } from './parts/theme';
import { canEdit, clusterColor, memberName } from './settings';

export function Header({ cluster, page, onLogOut }: { cluster: string; page: PageName; onLogOut: () => void }) {
  const [shownTheme, setShownTheme] = useState(theme);
  const name = user();
  return (
    <header style={clusterColor ? { '--cluster': clusterColor, '--on-cluster': textColorOn(clusterColor) } : {}}>
      <a class="identity" href={linkTo('cluster')} title={`Cluster ${cluster}, member ${visible(memberName)}`}>
        <b>{cluster || 'etcd'}</b> <span>{visible(memberName)}</span>
      </a>
      <nav aria-label="Pages">
        {Object.entries(PAGES).map(([path, { title }]) => (
          <a key={path} href={linkTo(path)} aria-current={path === page ? 'page' : undefined}>
            {title}
          </a>
        ))}
      </nav>
      <div class="who">
        {!canEdit && (
          <span class="tag" title="The member was started without --console=edit">
            read only
          </span>
        )}
        {name !== undefined && (
          <button type="button" onClick={onLogOut}>
            Log out {visible(name)}
          </button>
        )}
        <button type="button" onClick={() => setShownTheme(nextTheme())} title="Change the colors">
          {{ system: 'Auto', light: 'Light', dark: 'Dark' }[shownTheme]}
        </button>
      </div>
    </header>
  );
}
