// Leases with the time that is left, and the locks and elections that are held under them.

import { useState } from 'preact/hooks';
import { keyOf, keyText, toBytes } from '../api/bytes';
import { call } from '../api/client';
import { useRead } from '../api/hooks';
import { hex, type Locks, number, type Reply, type TimeToLive } from '../api/messages';
import { go, linkTo } from '../location';
import { canEdit } from '../settings';
import { Question } from '../parts/dialog';
import { Nothing, Problem } from '../parts/notes';
import { count, duration, things } from '../parts/text';
import { summary } from '../values/forms';

const PAGE = 50;
const INTERVAL_MS = 3000;

export function Leases({ query }: { query: URLSearchParams }) {
  const prefix = query.get('prefix') ?? '';
  return (
    <>
      <div class="title">
        <h1>Leases</h1>
      </div>
      <Claims prefix={prefix} />
      <LeaseList />
    </>
  );
}

/** Locks and elections look the same in the store: the oldest key of those who wait has it. */
function Claims({ prefix }: { prefix: string }) {
  const { data, error } = useRead(
    (signal) => call<Locks>('inspection/locks', { prefix: keyOf(prefix) }, signal),
    [prefix],
    { interval: INTERVAL_MS },
  );
  return (
    <section>
      <div class="title">
        <h2>Locks and elections</h2>
        <div class="bar">
          <input
            type="search"
            aria-label="Names that begin with"
            placeholder="Begins with…"
            value={prefix}
            onInput={(event) => go('leases', { prefix: event.currentTarget.value })}
          />
        </div>
      </div>
      {error && <Problem error={error} />}
      {data && !data.locks?.length && <Nothing>Nobody holds a lock or leads.</Nothing>}
      {!!data?.locks?.length && (
        <div class="scroll">
          <table class="cards">
            <thead>
              <tr>
                <th>Name</th>
                <th>Held by</th>
                <th>Since revision</th>
                <th>Waiting</th>
              </tr>
            </thead>
            <tbody>
              {data.locks.map(({ name, claims = [] }) => {
                const [owner, ...waiting] = claims;
                return (
                  <tr key={name}>
                    <th scope="row" class="key">
                      {keyText(name)}
                    </th>
                    <td data-label="Held by">
                      {owner && <a href={linkTo('keys', { key: keyText(owner.key) })}>lease {hex(owner.lease)}</a>}{' '}
                      {owner?.value && <span class="key">{summary(toBytes(owner.value), 60)}</span>}
                    </td>
                    <td data-label="Since revision">{owner?.create_revision}</td>
                    <td data-label="Waiting">
                      {waiting.length === 0 ? 'nobody' : `${count(waiting.length)}: `}
                      {waiting
                        .slice(0, 5)
                        .map((claim) => hex(claim.lease))
                        .join(', ')}
                    </td>
                  </tr>
                );
              })}
            </tbody>
          </table>
        </div>
      )}
    </section>
  );
}

function LeaseList() {
  const [shown, setShown] = useState(PAGE);
  const [revoked, setRevoked] = useState<TimeToLive>();
  const { data, error, refresh } = useRead(
    async (signal) => {
      const { leases = [] } = await call<Reply & { leases?: { ID: string }[] }>('lease/leases', {}, signal);
      const asked = leases.slice(0, shown).map(async ({ ID }): Promise<TimeToLive & { error?: Error }> => {
        try {
          return await call<TimeToLive>('lease/timetolive', { ID, keys: true }, signal);
        } catch (failure) {
          // Keys of a lease may be those of others.
          return { ID, error: failure as Error };
        }
      });
      return { all: leases.length, leases: await Promise.all(asked) };
    },
    [shown],
    { interval: INTERVAL_MS },
  );
  return (
    <section>
      <h2>All leases {data && <span class="dim">{count(data.all)}</span>}</h2>
      {error && <Problem error={error} />}
      {data?.all === 0 && <Nothing>There are no leases.</Nothing>}
      {!!data?.all && (
        <div class="scroll">
          <table class="cards">
            <thead>
              <tr>
                <th>Lease</th>
                <th class="number">Ends in</th>
                <th class="number">Granted for</th>
                <th>Keys</th>
                {canEdit && <th />}
              </tr>
            </thead>
            <tbody>
              {data.leases.map((lease) => (
                <tr key={lease.ID}>
                  <th scope="row">{hex(lease.ID)}</th>
                  <td data-label="Ends in" class="number">{lease.error ? '' : number(lease.TTL) < 0 ? 'ended' : duration(number(lease.TTL))}</td>
                  <td data-label="Granted for" class="number">{lease.grantedTTL && duration(number(lease.grantedTTL))}</td>
                  <td data-label="Keys">
                    {lease.error && <span class="dim">{lease.error.message}</span>}
                    {lease.keys?.slice(0, 3).map((key) => (
                      <a key={key} class="key" href={linkTo('keys', { key: keyText(key) })}>
                        {keyText(key)}
                      </a>
                    ))}
                    {(lease.keys?.length ?? 0) > 3 && ` and ${count((lease.keys?.length ?? 0) - 3)} more`}
                  </td>
                  {canEdit && (
                    <td class="buttons">
                      <button type="button" class="danger" onClick={() => setRevoked(lease)}>
                        Revoke
                      </button>
                    </td>
                  )}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {data && data.all > shown && (
        <button type="button" onClick={() => setShown(shown + PAGE)}>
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
          <p>This deletes {things(revoked.keys?.length ?? 0, 'key')}.</p>
        </Question>
      )}
    </section>
  );
}
