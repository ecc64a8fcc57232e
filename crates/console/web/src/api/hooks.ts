// Hooks that read from the member.

import { useCallback, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { Refused } from './client';

export interface Read<T> {
  data: T | undefined;
  error: Error | undefined;
  /** Reads again at once. */
  refresh: () => void;
}

interface Schedule {
  /** Nothing is read while this is false. */
  isEnabled?: boolean;
  /** Milliseconds before the first read for new inputs. `refresh` does not wait. */
  delay?: number;
  /** Reads again after so many milliseconds, while the page is visible. */
  interval?: number;
  /** The fraction of the time that these reads may take. A slower read stretches the interval. */
  share?: number;
  /** Reads again when this changes. */
  version?: unknown;
}

/** How soon a read is repeated that has failed for want of a leader or of the member. */
const RETRY_MS = 2000;
/** The longest pause, in intervals. A read may have been slow because of a stalled member or network rather than its cost. */
const STRETCH_MAX = 24;

/** Reads when something in `inputs` changes. What was read for the same inputs stays until the next answer. */
export function useRead<T>(read: (signal: AbortSignal) => Promise<T>, inputs: unknown[], { isEnabled = true, delay = 0, interval, share = 1, version }: Schedule = {}): Read<T> {
  const question = useMemo(() => Symbol(), inputs);
  const [state, setState] = useState<{ question?: symbol; data?: T; error?: Error }>({});
  const [round, setRound] = useState(0);
  const started = useRef<symbol | undefined>(undefined);
  const latest = useRef(read);
  latest.current = read;
  // `useEffect` would send the request only after the next paint.
  useLayoutEffect(() => {
    if (!isEnabled) return;
    const stop = new AbortController();
    let timer: number | undefined;
    const runAfter = (pause: number) => {
      timer = window.setTimeout(() => (document.hidden ? runAfter(pause) : void run()), pause);
    };
    const run = async () => {
      const start = performance.now();
      let pause = interval;
      try {
        const data = await latest.current(stop.signal);
        if (stop.signal.aborted) return;
        setState({ question, data });
        if (interval) pause = Math.min(Math.max(interval, (performance.now() - start) / share), STRETCH_MAX * interval);
      } catch (error) {
        if (stop.signal.aborted) return;
        setState((before) => ({ ...(before.question === question && before), question, error: error as Error }));
        if (error instanceof Refused && error.isUnavailable) pause ??= RETRY_MS;
      }
      if (pause) runAfter(pause);
    };
    if (delay > 0 && started.current !== question) timer = window.setTimeout(() => void run(), delay);
    else void run();
    started.current = question;
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [question, round, isEnabled, interval, version]);
  const refresh = useCallback(() => setRound((number) => number + 1), []);
  const { data, error } = state.question === question ? state : {};
  return { data, error, refresh };
}
