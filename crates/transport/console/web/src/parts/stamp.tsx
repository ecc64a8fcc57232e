// When and by whom a revision was written.

import { visible } from '../api/invisible';
import { number, type Stamp } from '../api/messages';
import { timestamp } from './text';

export function When({ stamp }: { stamp: Stamp | undefined }) {
  const time = new Date(number(stamp?.time_ms));
  if (!(time.getTime() > 0)) return <span class="dim">unknown</span>;
  return <Time date={time} />;
}

export function Time({ date }: { date: Date }) {
  return <time dateTime={date.toISOString()}>{timestamp(date.getTime())}</time>;
}

export function Who({ stamp }: { stamp: Stamp | undefined }) {
  if (stamp?.kind === undefined) return <span class="dim">unknown</span>;
  if (stamp.kind === 'LEASE_EXPIRY') return <>lease expiry</>;
  return (
    <>
      <span class="dim">{stamp.kind.toLowerCase()}</span> <bdi>{visible(stamp.name ?? '')}</bdi>
    </>
  );
}
