// What the server has written into the page that it serves.

const meta = (name: string) => globalThis.document?.querySelector<HTMLMetaElement>(`meta[name=${name}]`)?.content ?? '';

/** Whether `etcdctl console` serves the page, and not a member. */
export const isEtcdctl = meta('server') === 'etcdctl';

/** Whether the console offers changes. */
export const canEdit = meta('console') === 'edit';

/** Why it does not, as a clause. */
export const readOnlyCause = isEtcdctl ? 'etcdctl console was started without --edit' : 'the member was started without --console=edit';

/** `--console-name`; empty if it is not set. */
export const clusterName = meta('cluster');

export const memberName = meta('member');

/** `--console-color` as `#rrggbb`; empty if it is not set. */
export const clusterColor = meta('color');
