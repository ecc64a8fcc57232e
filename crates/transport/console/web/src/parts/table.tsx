// A table that scrolls by itself if it is too large, also by keyboard.

import type { ComponentChildren } from 'preact';

interface Props {
  label: string;
  /** `cards` turns rows into cards on a narrow screen. */
  kind?: 'cards' | 'matrix' | 'versions';
  /** The cells of the first row. */
  head: ComponentChildren;
  /** Whether the rows end with a cell of buttons. */
  hasButtons?: boolean;
  children: ComponentChildren;
}

export function Table({ label, kind, head, hasButtons, children }: Props) {
  return (
    <div class="scroll" role="region" aria-label={label} tabIndex={0}>
      <table class={kind}>
        <thead>
          <tr>
            {head}
            {hasButtons && (
              <th>
                <span class="unseen">Actions</span>
              </th>
            )}
          </tr>
        </thead>
        <tbody>{children}</tbody>
      </table>
    </div>
  );
}
