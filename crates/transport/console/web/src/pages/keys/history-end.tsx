// What is known about versions that are older than those found.

import { isEtcdctl } from '../../settings';

/** Only retcd members report `compacted`. Without it, the history may come from an etcd member. */
export function HistoryEnd({ compacted }: { compacted: string | undefined }) {
  if (compacted) return <p class="dim">History before revision {compacted} has been compacted.</p>;
  if (!isEtcdctl) return null;
  return (
    <p class="dim">
      Only retcd members list the versions before a deletion. At an etcd member, <code>etcdctl get --rev</code> reads them until the next compaction.
    </p>
  );
}
