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
  /** The fraction of the time that these reads may take. Slower reads stretch the interval. */
  share?: number;
  /** Reads again when this changes. */
  version?: unknown;
}

/** How soon a read is repeated that has failed for want of a leader or of the member. */
const RETRY_MS = 2000;
/** The longest pause, in intervals. */
const STRETCH_MAX = 24;

/** Reads when something in `inputs` changes. What was read for the same inputs stays until the next answer. */
export function useRead<T>(read: (signal: AbortSignal) => Promise<T>, inputs: unknown[], { isEnabled = true, delay = 0, interval, share, version }: Schedule = {}): Read<T> {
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
    let lastDuration = Infinity;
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
        const duration = performance.now() - start;
        // A stalled member or network only adds time, so the faster of two reads is closer to their cost.
        const cost = Math.min(duration, lastDuration);
        lastDuration = duration;
        if (interval && share) pause = Math.min(Math.max(interval, cost / share), STRETCH_MAX * interval);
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
