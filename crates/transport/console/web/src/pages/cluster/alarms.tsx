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

export function Corrupt({ alarms, onChange }: { alarms: Alarm[]; onChange: () => void }) {
  const { isOffered, reason } = useAdministration();
  const needsLeader = useNeedsLeader();
  const [isAsked, setAsked] = useState(false);
  return (
    <div class="notice bad" role="alert">
      <p>
        Disarm the CORRUPT alarm only when the plan of <code>etcdctl doctor</code> says so. {reason}
      </p>
      <div class="bar">
        {isOffered && (
          <button type="button" {...needsLeader} onClick={() => setAsked(true)}>
            Disarm
          </button>
        )}
      </div>
      {isAsked && (
        <Question title="Disarm the alarm CORRUPT?" action="Disarm" onConfirm={() => disarm(alarms).then(onChange)} onClose={() => setAsked(false)}>
          <p>If the members still differ, clients read wrong data, and write on the basis of it.</p>
        </Question>
      )}
    </div>
  );
}
