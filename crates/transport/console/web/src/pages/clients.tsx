// Who causes the load: the busiest users, addresses and prefixes, and the latest slow requests.

import { useState } from 'preact/hooks';
import { type Base64, keyText } from '../api/bytes';
import { Refused } from '../api/client';
import { useRead } from '../api/hooks';
import { visible } from '../api/invisible';
import { hex, number } from '../api/messages';
import { type LoadShare, type MemberOverview, nameOf, readOverview, type SlowRequest } from '../api/overview';
import { prefixOf } from '../api/permissions';
import { linkTo } from '../location';
import { KeyName } from '../parts/name';
import { Nothing, Problem } from '../parts/notes';
import { Table } from '../parts/table';
import { duration, listed, short, size, timestamp } from '../parts/text';

const ROWS_MAX = 10;

export function Clients() {
  const { data, error } = useRead((signal) => readOverview({ curves: ['keys'], clients: true }, signal), [], { interval: 5000 });
  const { users = [], addresses = [], prefixes = [], slow_requests = [] } = data?.clients ?? {};
  // Only members that report their encryption also report their clients.
  const uncounted = data?.members.filter((member) => !member.encryption) ?? [];
  const title = (
    <div class="title">
      <h1>Clients</h1>
      <p class="dim">Requests of the last minute, without watches and lease renewals</p>
    </div>
  );
  if (error instanceof Refused && error.isForbidden) return [title, <Nothing key="note">Only users with the role root may see who causes the load.</Nothing>];
  if (data && uncounted.length === data.members.length) return [title, <Nothing key="note">This view needs a retcd member.</Nothing>];
  return (
    <>
      {title}
      {error && <Problem error={error} />}
      {uncounted.length > 0 && <p class="dim">The clients of {listed(uncounted.map(({ state, release }) => `${nameOf(state)} (${visible(release ?? 'no answer')})`))} are not counted.</p>}
      {data && (
        <>
          <div class="plots">
            <Shares title="Users" column="User or certificate" shares={users} />
            <Shares title="Addresses" column="Address" shares={addresses} />
            <Shares title="Prefixes" column="Prefix" shares={prefixes} link={(name) => linkTo('keys', name.endsWith('/') ? { prefix: name } : { key: name })} />
          </div>
          <SlowRequests requests={slow_requests} members={data.members} />
        </>
      )}
    </>
  );
}

const COLUMNS = { 'Reads/s': 'reads', 'Writes/s': 'writes', Traffic: 'bytes' } as const;

function Shares({ title, column, shares, link }: { title: string; column: string; shares: LoadShare[]; link?: (name: string) => string }) {
  const [order, setOrder] = useState<'reads' | 'writes' | 'bytes'>();
  const sorted = order ? shares.toSorted((a, b) => (b[order] ?? 0) - (a[order] ?? 0)) : shares;
  const head = Object.entries(COLUMNS).map(([label, field]) => (
    <th key={field} class="number" aria-sort={field === order ? 'descending' : undefined}>
      <button type="button" class="quiet" title={`Sort by ${label}`} onClick={() => setOrder(field)}>
        {label}
      </button>
    </th>
  ));
  return (
    <section>
      <h2>{title}</h2>
      {shares.length === 0 && <p class="dim">None in the last minute.</p>}
      {shares.length > 0 && (
        <Table label={title} head={[<th key="name">{column}</th>, ...head]}>
          {sorted.slice(0, ROWS_MAX).map(({ name, reads = 0, writes = 0, bytes = 0 }) => (
            <tr key={name}>
              <th scope="row">
                {link ? (
                  <a href={link(keyText(name))}>
                    <KeyName name={name} />
                  </a>
                ) : (
                  <KeyName name={name} />
                )}
              </th>
              <td class="number">{short(reads)}</td>
              <td class="number">{short(writes)}</td>
              <td class="number">{size(bytes)}/s</td>
            </tr>
          ))}
        </Table>
      )}
    </section>
  );
}

export const successOf = (responseBytes: number): string => (responseBytes > 0 ? `OK, ${size(responseBytes)}` : 'OK');

function SlowRequests({ requests, members }: { requests: SlowRequest[]; members: MemberOverview[] }) {
  const memberName = (id: string) => members.filter(({ state }) => state.member.ID === id).map(({ state }) => nameOf(state))[0] ?? hex(id);
  const head = ['Start', 'Latency', 'Method', 'Keys', 'Client', 'Member', 'Result'].map((label) => <th key={label}>{label}</th>);
  return (
    <section>
      <h2>Slow requests</h2>
      {requests.length === 0 && (
        <p class="dim">
          No request has taken longer than <code>--warning-unary-request-duration</code> (300 ms by default) since the members started.
        </p>
      )}
      {requests.length > 0 && (
        <Table label="Slow requests" kind="cards" head={head}>
          {requests.map(({ time_ms, seconds, method, key, range_end, user, address = '', member, response_bytes, code }, at) => (
            <tr key={at}>
              <th scope="row">{timestamp(number(time_ms))}</th>
              <td data-label="Latency">{duration(seconds)}</td>
              <td data-label="Method">{method}</td>
              <td data-label="Keys" class="wide">
                {key && <Keys start={key} end={range_end} />}
              </td>
              <td data-label="Client" class="wide">
                {user && <KeyName name={user} />} <span class="dim">{address}</span>
              </td>
              <td data-label="Member">{memberName(member)}</td>
              <td data-label="Result">{code ? <span class="bad">{code}</span> : successOf(number(response_bytes))}</td>
            </tr>
          ))}
        </Table>
      )}
    </section>
  );
}

function Keys({ start, end }: { start: Base64; end: Base64 | undefined }) {
  const prefix = end === undefined ? undefined : prefixOf({ key: start, range_end: end });
  if (prefix === '') return <>all keys</>;
  return (
    <>
      <KeyName name={start} />
      {end && (prefix ? <span class="dim"> (prefix)</span> : [' to ', <KeyName key="end" name={end} />])}
    </>
  );
}
