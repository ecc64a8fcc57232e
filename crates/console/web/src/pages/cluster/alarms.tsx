// The alarm CORRUPT, and the end of alarms.

import { useState } from 'preact/hooks';
import { call } from '../../api/client';
import { useNeedsLeader } from '../../api/leader';
import type { Alarm } from '../../api/messages';
import { useAdministration } from '../../api/rights';
import { Question } from '../../parts/dialog';

export async function disarm(alarms: Alarm[]): Promise<void> {
  for (const alarm of alarms) await call('maintenance/alarm', { ...alarm, action: 'DEACTIVATE' });
}

/** `name` is that of the member which the alarm is about. */
export function Corrupt({ alarm, name, onChange }: { alarm: Alarm; name: string; onChange: () => void }) {
  const { isOffered, reason } = useAdministration();
  const needsLeader = useNeedsLeader();
  const [isAsked, setAsked] = useState(false);
  return (
    <div class="notice bad" role="alert">
      <h2>CORRUPT: the data of {name} differs from that of the others</h2>
      <p>Replace the member, then disarm the alarm. {reason}</p>
      <div class="bar">
        {isOffered && (
          <button type="button" {...needsLeader} onClick={() => setAsked(true)}>
            Disarm
          </button>
        )}
        <code>etcdctl alarm disarm</code>
      </div>
      {isAsked && (
        <Question title="Disarm the alarm CORRUPT?" action="Disarm" onConfirm={() => disarm([alarm]).then(onChange)} onClose={() => setAsked(false)}>
          <p>It comes back if its cause is still there.</p>
        </Question>
      )}
    </div>
  );
}
