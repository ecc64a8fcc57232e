// The age of data that is too costly to keep current, and a button that reads it again.

import { timestamp } from './text';

export function ReadTime({ time, onRefresh }: { time: number; onRefresh: () => void }) {
  return (
    <div class="bar read-time">
      <span class="dim">As of {timestamp(time)}</span>
      <button type="button" onClick={onRefresh}>
        Refresh
      </button>
    </div>
  );
}
