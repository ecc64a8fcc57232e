// Leases with their remaining TTL and their keys.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { keyText } from '../../api/bytes';
import { call, callBounded } from '../../api/client';
import { useRead } from '../../api/hooks';
import { useNeedsLeader } from '../../api/leader';
import { hex, number, type Reply, type TimeToLive } from '../../api/messages';
import { useMayWrite } from '../../api/rights';
import { linkTo } from '../../location';
import { Question } from '../../parts/dialog';
import { KeyName } from '../../parts/name';
import { Nothing, Problem } from '../../parts/notes';
import { Table } from '../../parts/table';
import { count, duration, things } from '../../parts/text';
import { remaining } from './owners';

const PAGE = 50;
const INTERVAL_MS = 3000;
/** The keys of a lease with a longer response are not listed. */
const RESPONSE_LENGTH_MAX = 1 << 20;

type Lease = TimeToLive & { error?: Error; hasUnlistedKeys?: boolean };

export function Leases(): JSX.Element {
  const [shown, setShown] = useState(PAGE);
  const mayWrite = useMayWrite();
  const leaderGuard = useNeedsLeader();
  const [revoked, setRevoked] = useState<Lease>();
  const { data, error, refresh } = useRead(
    async (signal) => {
      const { leases = [] } = await call<Reply & { leases?: { ID: string }[] }>('lease/leases', {}, signal);
      const asked = leases.slice(0, shown).map(async ({ ID }): Promise<Lease> => {
        try {
          const listed = await callBounded<TimeToLive>('lease/timetolive', { ID, keys: true }, RESPONSE_LENGTH_MAX, signal);
          return listed ?? { ...(await call<TimeToLive>('lease/timetolive', { ID }, signal)), hasUnlistedKeys: true };
        } catch (failure) {
          // Keys of a lease may be those of others.
          return { ID, error: failure as Error };
        }
      });
      return { all: leases.length, leases: await Promise.all(asked) };
    },
    [],
    { interval: INTERVAL_MS, version: shown },
  );
  return (
    <section>
      <h2>All leases {data && <span class="dim">{count(data.all)}</span>}</h2>
      {error && <Problem error={error} what="Listing leases" />}
      {data?.all === 0 && <Nothing>There are no leases.</Nothing>}
      {!!data?.all && !error && (
        <Table
          label="Leases"
          kind="cards"
          hasButtons={mayWrite()}
          head={
            <>
              <th>Lease ID</th>
              <th class="number">Remaining TTL</th>
              <th class="number">Granted TTL</th>
              <th>Keys</th>
            </>
          }
        >
          {data.leases.map((lease) => (
            <tr key={lease.ID}>
              <th scope="row" class="lease-id">{hex(lease.ID)}</th>
              <td data-label="Remaining TTL" class="number">{lease.error ? '' : remaining(lease)}</td>
              <td data-label="Granted TTL" class="number">{lease.grantedTTL && duration(number(lease.grantedTTL))}</td>
              <td data-label="Keys" class="wide">
                {lease.error && <span class="dim">{lease.error.message}</span>}
                {lease.hasUnlistedKeys && <span class="dim">too many or too long to list</span>}
                {lease.keys?.slice(0, 3).map((key) => (
                  <a key={key} class="key" href={linkTo('keys', { key: keyText(key) })}>
                    <KeyName name={key} />
                  </a>
                ))}
                {(lease.keys?.length ?? 0) > 3 && `and ${count((lease.keys?.length ?? 0) - 3)} more`}
              </td>
              {mayWrite() && (
                <td class="buttons">
                  {!lease.error && (lease.keys ?? []).every((key) => mayWrite({ key })) && (
                    <button type="button" class="danger" {...leaderGuard} onClick={() => setRevoked(lease)}>
                      Revoke
                    </button>
                  )}
                </td>
              )}
            </tr>
          ))}
        </Table>
      )}
      {data && data.all > shown && (
        <button type="button" class="link" onClick={() => setShown(shown + PAGE)}>
          Show more
        </button>
      )}
      {revoked && (
        <Question
          title={`Revoke lease ${hex(revoked.ID)}?`}
          action="Revoke"
          isDangerous
          onConfirm={async () => void (await call('lease/revoke', { ID: revoked.ID }))}
          onClose={() => {
            setRevoked(undefined);
            refresh();
          }}
        >
          <p>This deletes {revoked.hasUnlistedKeys ? 'all its keys' : things(revoked.keys?.length ?? 0, 'key')}.</p>
        </Question>
      )}
    </section>
  );
}
