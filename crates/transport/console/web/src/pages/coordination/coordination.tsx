// What clients keep alive with leases: registered services, locks and elections, and the leases.

import type { JSX } from 'preact';
import { replace } from '../../location';
import { Leases } from './leases';
import { Locks } from './locks';
import { Services } from './services';

export function Coordination({ query }: { query: URLSearchParams }): JSX.Element {
  const prefix = query.get('prefix') ?? '';
  return (
    <>
      <div class="title">
        <h1>Coordination</h1>
        <div class="bar">
          <input
            type="search"
            aria-label="Prefix of services and locks"
            placeholder="Filter by prefix…"
            value={prefix}
            onInput={(event) => replace('leases', { prefix: event.currentTarget.value })}
          />
        </div>
      </div>
      <Services prefix={prefix} />
      <Locks prefix={prefix} />
      <Leases />
    </>
  );
}
