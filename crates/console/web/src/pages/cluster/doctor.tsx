// The findings of `etcdctl doctor`. Only etcdctl can collect them, since it checks the members as a client.

import { callEtcdctl } from '../../api/client';
import { useRead } from '../../api/hooks';
import { visible } from '../../api/invisible';
import { Problem } from '../../parts/notes';
import { things, timestamp } from '../../parts/text';
import { isEtcdctl } from '../../settings';

interface Report {
  findings: { id: string; severity: 'warning' | 'critical'; message: string; detail: string | null; fix: { advice: string; commands: string[] } }[];
  checks: { name: string; result: string; skipped: string[] }[];
}

/** An examination opens new connections to every client and peer URL, which members may log. */
const INTERVAL_MS = 300_000;

/** The cluster is examined again whenever `state` changes. */
export function Doctor({ state }: { state: string }) {
  return (
    <section class="doctor" aria-label="Doctor">
      {isEtcdctl ? (
        <Findings state={state} />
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

function Findings({ state }: { state: string }) {
  const examine = async (signal: AbortSignal) => ({ ...(await callEtcdctl<Report>('doctor', signal)), time: Date.now() });
  const { data, error, refresh } = useRead(examine, [], { interval: INTERVAL_MS, version: state });
  const skipped = data?.checks.filter(({ name, result }) => result === 'skipped' && name !== 'hashes') ?? [];
  return (
    <>
      <div class="title">
        <h2>Doctor: {data ? (data.findings.length > 0 ? things(data.findings.length, 'problem') : 'no problems') : 'checking…'}</h2>
        {data && <span class="dim">{timestamp(data.time)}</span>}
        <button type="button" onClick={refresh}>
          Check again
        </button>
      </div>
      {error && <Problem error={error} />}
      {data?.findings.map(({ id, severity, message, detail, fix }) => (
        <details key={`${id} ${message}`} class={`finding ${severity}`}>
          <summary>
            <span class={`tag ${severity === 'critical' ? 'bad' : 'warn'}`}>{severity}</span> {visible(message)}
          </summary>
          {detail && <p class="dim">{visible(detail)}</p>}
          <p>{visible(fix.advice)}</p>
          {fix.commands.map((command) => (
            <p key={command}>
              <code>{visible(command)}</code>
            </p>
          ))}
        </details>
      ))}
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
