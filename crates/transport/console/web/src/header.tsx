// The header of all pages: which cluster and member this is, the navigation, the user.

import { useState } from 'preact/hooks';
import { user } from './api/client';
import { visible } from './api/invisible';
import { linkTo } from './location';
import { type PageName, PAGES } from './pages/pages';
import { textColorOn } from './parts/color';
import { nextTheme, theme } from './parts/theme';
import { canEdit, clusterColor, isEtcdctl, memberName, readOnlyCause } from './settings';

export function Header({ cluster, page, onLogOut }: { cluster: string; page: PageName; onLogOut: () => void }) {
  const [shownTheme, setShownTheme] = useState(theme);
  const name = user();
  return (
    <header style={clusterColor ? { '--cluster': clusterColor, '--on-cluster': textColorOn(clusterColor) } : {}}>
      <span class="product">
        <svg viewBox="0 0 20 20" aria-hidden="true">
          <circle cx="10" cy="5" r="4" />
          <circle cx="4.5" cy="15" r="4" />
          <circle cx="15.5" cy="15" r="4" />
        </svg>
        retcd
      </span>
      <a class="identity" href={linkTo('cluster')} title={`Cluster ${cluster}${memberName && `, member ${visible(memberName)}`}`}>
        <b>{cluster || 'Cluster'}</b> {memberName && <span>{visible(memberName)}</span>}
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
          <span class="tag" title={readOnlyCause}>
            read only
          </span>
        )}
        {name !== undefined && isEtcdctl && (
          <span class="user dim" title="The user of etcdctl console">
            {visible(name)}
          </span>
        )}
        {name !== undefined && !isEtcdctl && (
          <button type="button" onClick={onLogOut}>
            Log out {visible(name)}
          </button>
        )}
        <button type="button" onClick={() => setShownTheme(nextTheme())}>
          Theme: {shownTheme === 'system' ? 'auto' : shownTheme}
        </button>
      </div>
    </header>
  );
}
