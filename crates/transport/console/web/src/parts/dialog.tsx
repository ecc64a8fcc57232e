// A question before something is changed.

import type { ComponentChildren } from 'preact';
import { useId, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { useNeedsLeader } from '../api/leader';
import { Problem } from './notes';

interface Props {
  title: string;
  /** What the button says that does it. */
  action: string;
  isDangerous?: boolean;
  isReady?: boolean;
  /** False for an action that a member performs on its own, such as defragmenting. */
  needsLeader?: boolean;
  /** Called when Escape closes the dialog. If it returns false, the dialog opens again. */
  mayDismiss?: () => boolean;
  onConfirm: () => Promise<unknown>;
  onClose: () => void;
  children?: ComponentChildren;
}

export function Question({ title, action, isDangerous, isReady = true, needsLeader = true, mayDismiss, onConfirm, onClose, children }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  const heading = useId();
  const [error, setError] = useState<Error>();
  const [isBusy, setBusy] = useState(false);
  const leaderGuard = useNeedsLeader();
  const lacksLeader = needsLeader && leaderGuard.disabled === true;
  const isDisabled = isBusy || !isReady || lacksLeader;
  useLayoutEffect(() => {
    const opener = document.activeElement;
    dialog.current?.showModal();
    // A browser gives the focus back when a dialog is closed, but not when it is removed.
    return () => queueMicrotask(() => opener instanceof HTMLElement && opener.focus());
  }, []);
  const confirm = async (event: Event) => {
    event.preventDefault();
    if (isDisabled) return;
    setBusy(true);
    setError(undefined);
    try {
      await onConfirm();
      onClose();
    } catch (failure) {
      setError(failure as Error);
      setBusy(false);
    }
  };
  return (
    <dialog ref={dialog} aria-labelledby={heading} onClose={() => (mayDismiss?.() === false ? dialog.current?.showModal() : onClose())}>
      <form onSubmit={confirm}>
        <h2 id={heading}>{title}</h2>
        {children}
        {error && <Problem error={error} />}
        {lacksLeader && (
          <p class="notice warn" role="status">
            {leaderGuard.title}
          </p>
        )}
        <div class="actions">
          <button type="button" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" class={isDangerous ? 'danger' : 'primary'} disabled={isDisabled}>
            {action}
          </button>
        </div>
      </form>
    </dialog>
  );
}
