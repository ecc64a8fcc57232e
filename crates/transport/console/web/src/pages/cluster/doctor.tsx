// The findings of `etcdctl doctor`. Only etcdctl can collect them, since it checks the members as a client.

import { callEtcdctl } from '../../api/client';
import { type Read, useRead } from '../../api/hooks';
import { visible } from '../../api/invisible';
import { Problem } from '../../parts/notes';
import { things, timestamp } from '../../parts/text';
import { isEtcdctl } from '../../settings';
import { Findings, Plan } from './findings';
import type { Report } from './health';

/** `live` is the report that the verdict shows. Its findings are not repeated. */
type Props = Read<Report & { time: number }> & { live: Report | undefined };

/** An examination opens new connections to every client and peer URL, which members may log. */
const INTERVAL_MS = 300_000;
/** Its TLS handshakes would take the CPU from the browser while that paints the new state. */
const DELAY_MS = 300;

/** Examines the cluster once `state` is known, and whenever it changes. The findings of an earlier state are not shown meanwhile. */
export function useDoctor(state: string | undefined): Read<Report & { time: number }> {
  const examine = async (signal: AbortSignal) => ({ ...(await callEtcdctl<Report>('doctor', {}, signal)), time: Date.now() });
  return useRead(examine, [state], { interval: INTERVAL_MS, isEnabled: isEtcdctl && state !== undefined, delay: DELAY_MS });
}

export const summaryOf = ({ findings }: Report) => `Doctor: ${findings.length > 0 ? things(findings.length, 'problem') : 'no problems'}`;

export function Doctor(examination: Props) {
  return (
    <section class="doctor" aria-label="Doctor">
      {isEtcdctl ? (
        <Examination {...examination} />
      ) : (
        <>
          <h2>Doctor</h2>
          <p class="dim">
            Checks of certificates, disks, clocks and settings run from a client. Open the console with <code>etcdctl console</code> to see them here, or run{' '}
            <code>etcdctl doctor</code>.
          </p>
        </>
      )}
    </section>
  );
}

function Examination({ data, error, refresh, live }: Props) {
  const further = data?.findings.filter(({ id }) => !live?.findings.some((shown) => shown.id === id)) ?? [];
  const skipped = data?.checks.filter(({ name, result }) => result === 'skipped' && name !== 'hashes') ?? [];
  return (
    <>
      <div class="title">
        <h2>{data ? summaryOf(data) : 'Doctor: checking…'}</h2>
        {data && <span class="dim">{timestamp(data.time)}</span>}
        <button type="button" onClick={refresh}>
          Check again
        </button>
      </div>
      {error && <Problem error={error} />}
      {data && further.length < data.findings.length && <p class="dim">See the findings and the plan at the top.</p>}
      <Findings findings={further} />
      {data && live?.plan.length === 0 && <Plan steps={data.plan} />}
      {skipped.length > 0 && (
        <details class="dim">
          <summary>{things(skipped.length, 'check')} skipped</summary>
          {skipped.map((check) => (
            <p key={check.name}>{visible(`${check.name}: ${check.skipped.join('; ')}`)}</p>
          ))}
        </details>
      )}
      {data && (
        <p class="dim">
          {things(data.checks.filter(({ result }) => result === 'passed').length, 'check')} passed. <code>etcdctl doctor</code> also compares the members' hashes.
        </p>
      )}
    </>
  );
}
