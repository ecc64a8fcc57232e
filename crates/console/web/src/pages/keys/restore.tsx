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

export function Restore({ version, current, secrets, onDone, onClose }: Props) {
  const wouldBlockLock = !current.mod_revision && isQueued(version);
  const leaseNote = wouldBlockLock
    ? 'This key belonged to a lock or an election, which it would block without its lease. It cannot be restored.'
    : 'This version had a lease. It is restored without one, and will not expire.';
  return (
    <Question
      title={`Restore the value of revision ${version.mod_revision}?`}
      action="Restore"
      isReady={!wouldBlockLock}
      onConfirm={async () => {
        if (await putUnchanged(current, version.value ?? '')) throw new Error(CHANGED);
        onDone();
      }}
      onClose={onClose}
    >
      <KeyName name={current.key} />
      <Differences name={current.key} before={current.value} after={version.value} secrets={secrets} />
      {current.lease ? <p>The key keeps its current lease.</p> : version.lease && <p>{leaseNote}</p>}
    </Question>
  );
}
