// What the member has written into the page that it serves.

const meta = (name: string) => document.querySelector<HTMLMetaElement>(`meta[name=${name}]`)?.content ?? '';

/** Whether the member allows changes in its console: `--console=edit`. */
export const canEdit = meta('console') === 'edit';

/** `--console-name`; empty if it is not set. */
export const clusterName = meta('cluster');

export const memberName = meta('member');

/** `--console-color` as `#rrggbb`; empty if it is not set. */
export const clusterColor = meta('color');
