// What is said instead of content, or beside it.

import type { ComponentChildren } from 'preact';
import { Refused } from '../api/client';
import { Text } from './name';

interface Props {
  error: Error;
  /** What has failed, as the subject of a sentence: "Listing leases". */
  what?: string;
}

/** Whether the member lacks the call, as etcd lacks those that retcd adds. 12 is gRPC's UNIMPLEMENTED. */
export function isUnsupported(error: Error | undefined): boolean {
  return error instanceof Refused && error.code === 12;
}

/** An error: the usual ones with their reason, others in the member's words. */
export function Problem({ error, what = 'This' }: Props) {
  if (isUnsupported(error)) {
    return (
      <p class="nothing" role="status">
        This view needs a retcd member.
      </p>
    );
  }
  let text = error.message;
  if (error instanceof Refused) {
    if (error.isForbidden) text = 'Permission denied.';
    if (error.needsLeader) text = `${what} needs a leader, and this member has none.`;
    if (error.needsSpace) text = 'The database or its disk is full. The Overview page says what to do.';
  }
  return (
    <p class="notice bad" role="alert">
      <Text text={text} />
    </p>
  );
}

/** Says that there is nothing, and what to do about it. */
export function Nothing({ children }: { children: ComponentChildren }) {
  return <p class="nothing">{children}</p>;
}

/** An entry of a `dl` with the class `facts`. */
export function Fact({ name, children }: { name: string; children: ComponentChildren }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}
