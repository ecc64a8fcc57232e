// A line chart over time, with labelled axes and the values under the pointer.

import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { known, timestamp } from './text';

export interface Line {
  label: string;
  /** NaN is a gap. */
  values: number[];
  /** The current value, for the legend. */
  latest: number;
  /** The number of its color. The cluster's line has none. */
  color?: number;
}

interface Props {
  title: string;
  unit: (value: number) => string;
  /** In seconds since 1970. */
  times: number[];
  lines: Line[];
  /** Controls beside the title. */
  children?: ComponentChildren;
}

const COLORS = 7;
const DAY = 86_400;
const TIME_STEPS = [60, 120, 300, 900, 1800, 3600, 7200, 21_600, 43_200, DAY, 2 * DAY, 7 * DAY];
const TIME_TICKS_MAX = 4;

/** Round values from 0 to at least `highest`, in at most four steps. */
export function valueTicks(highest: number): number[] {
  if (!(highest > 0)) return [0];
  const power = 10 ** Math.floor(Math.log10(highest / 4));
  const step = power * ([1, 2, 5].find((factor) => 4 * factor * power >= highest * 0.999_999) ?? 10);
  return Array.from({ length: Math.ceil(highest / step - 1e-6) + 1 }, (_, at) => Number((at * step).toPrecision(3)));
}

/** Round local times between two moments, with their labels. */
export function timeTicks(begin: number, end: number): { time: number; label: string }[] {
  const step = TIME_STEPS.find((seconds) => (end - begin) / seconds <= TIME_TICKS_MAX) ?? 30 * DAY;
  const offset = new Date(end * 1000).getTimezoneOffset() * 60;
  const ticks = [];
  for (let time = Math.ceil((begin - offset) / step) * step + offset; time <= end; time += step) {
    ticks.push({ time, label: timestamp(time * 1000).slice(...(step < DAY ? [11, 16] : [5, 10])) });
  }
  return ticks;
}

export function Plot({ title, unit, times, lines, children }: Props) {
  const [pointedTime, setPointedTime] = useState<number>();
  const [begin = 0, end = 1] = [times[0], times.at(-1)];
  const ticks = valueTicks(Math.max(0, ...lines.flatMap(({ values }) => values.filter(Number.isFinite))));
  const x = (time = begin) => (100 * (time - begin)) / Math.max(1, end - begin);
  const y = (value: number) => 100 - (100 * value) / (ticks.at(-1) || 1);
  const distance = (at: number) => Math.abs((times[at] ?? 0) - (pointedTime ?? 0));
  const pointed = pointedTime === undefined ? undefined : times.reduce((best, _, at) => (distance(at) < distance(best) ? at : best), 0);
  const colorOf = ({ color }: Line) => (color === undefined ? 'total' : `line${color % COLORS}`);
  const place = (value: number, at: number) => `${x(times[at]).toFixed(2)} ${y(value).toFixed(2)}`;
  const path = ({ values }: Line) => values.map((value, at) => (Number.isFinite(value) ? (Number.isFinite(values[at - 1]) ? 'L' : 'M') + place(value, at) : '')).join('');
  // A value between two gaps has no line.
  const dots = ({ values }: Line) =>
    values.map((value, at) => (Number.isFinite(value) && ![values[at - 1], values[at + 1]].some(Number.isFinite) ? `M${place(value, at)}h0` : '')).join('');
  const point = (event: PointerEvent) => {
    const box = (event.currentTarget as Element).getBoundingClientRect();
    setPointedTime(begin + ((event.clientX - box.left) / box.width) * (end - begin));
  };
  const press = (event: KeyboardEvent) => {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    setPointedTime(times[(pointed ?? times.length) + step] ?? pointedTime);
  };
  const list = (valueOf: (line: Line) => number | undefined) =>
    lines.map((line) => (
      <li key={line.label}>
        <i class={colorOf(line)} />
        {line.label} <b>{known(valueOf(line), unit)}</b>
      </li>
    ));
  const hasData = lines.some(({ values }) => values.some(Number.isFinite));
  return (
    <figure class="chart">
      <figcaption>
        <h2>{title}</h2>
        {children}
      </figcaption>
      <div
        class="plot"
        role="img"
        aria-label={`${title}: ${lines.map(({ label, latest }) => `${label} ${known(latest, unit)}`).join(', ')}`}
        tabIndex={0}
        onPointerDown={point}
        onPointerMove={point}
        onPointerLeave={(event) => event.pointerType === 'mouse' && setPointedTime(undefined)}
        onKeyDown={press}
        onBlur={() => setPointedTime(undefined)}
      >
        <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
          <path class="grid" d={ticks.map((value) => `M0 ${y(value)}H100`).join('') + timeTicks(begin, end).map(({ time }) => `M${x(time)} 0V103`).join('')} />
          {lines.map((line) => (
            <g key={line.label} class={colorOf(line)}>
              <path d={path(line)} />
              <path class="dots" d={dots(line)} />
            </g>
          ))}
          {pointed !== undefined && <path class="pointer" d={`M${x(times[pointed])} 0V100`} />}
        </svg>
        {ticks.map((value) => (
          <span key={value} class="value-tick" style={{ top: `${y(value)}%` }}>
            {unit(value)}
          </span>
        ))}
        {timeTicks(begin, end).map(({ time, label }) => (
          <span key={time} class="time-tick" style={{ left: `${x(time)}%` }}>
            {label}
          </span>
        ))}
        {!hasData && <span class="no-data">No data in this range</span>}
        {pointed !== undefined && (
          <div class={x(times[pointed]) > 50 ? 'tooltip left' : 'tooltip'}>
            {timestamp((times[pointed] ?? 0) * 1000)}
            <ul>{list(({ values }) => values[pointed])}</ul>
          </div>
        )}
      </div>
      <ul class="legend">{list(({ latest }) => latest)}</ul>
    </figure>
  );
}
