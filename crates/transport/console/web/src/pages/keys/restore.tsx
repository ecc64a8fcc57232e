// The dialog that restores an old version of a key.

import type { KeyValue } from '../../api/messages';
import { Question } from '../../parts/dialog';
import { Differences } from '../../parts/differences';
import { KeyName } from '../../parts/name';
import type { Secrets } from '../../parts/secrets';
import { CHANGED, isQueued, putUnchanged } from './writes';

interface Props {
  version: KeyValue;
  /** The key as it was when the question was asked. The version is written only if it still is. */
  current: KeyValue;
  secrets: Secrets;
  onDone: () => void;
  onClose: () => void;
}

function refusalOf(version: KeyValue, current: KeyValue): string | undefined {
  if (!current.mod_revision && isQueued(version)) return 'This key belonged to a lock or an election. It cannot be restored.';
  const hasOtherLease = current.lease && version.lease && current.lease !== version.lease;
  return hasOtherLease ? 'The key has another lease now, whose owner did not write this value. It cannot be restored.' : undefined;
}

function leaseNote(isDeleted: boolean, lease: string | undefined): string {
  if (isDeleted) return 'The key gets its former lease, and cannot be restored if that has ended.';
  return lease ? 'The key keeps its current lease.' : 'This version had a lease. The key stays without one.';
}

export function Restore({ version, current, secrets, onDone, onClose }: Props) {
  const isDeleted = !current.mod_revision;
  // Without its lease, a deleted key such as Patroni's leader key would stay for ever.
  const lease = isDeleted ? version.lease : current.lease;
  const refusal = refusalOf(version, current);
  return (
    <Question
      title={`Restore the value of revision ${version.mod_revision}?`}
      action="Restore"
      isReady={!refusal}
      onConfirm={async () => {
        if (await putUnchanged(lease ? { ...current, lease } : current, version.value ?? '')) throw new Error(CHANGED);
        onDone();
      }}
      onClose={onClose}
    >
      <KeyName name={current.key} />
      <Differences name={current.key} before={current.value} after={version.value} secrets={secrets} />
      {(refusal ?? lease ?? version.lease) && <p>{refusal ?? leaseNote(isDeleted, lease)}</p>}
    </Question>
  );
}
