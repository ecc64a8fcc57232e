// A treemap of two levels: an area for each prefix, and in the large ones an area for each of its children.

import { hierarchy, treemap } from 'd3-hierarchy';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { shortened, size } from './text';

export interface Area {
  name: string;
  label: string;
  /** Live data and history together. */
  bytes: number;
  historyBytes: number;
  href?: string;
  /** A class that sets `--hue`. Children inherit it. */
  color?: string | undefined;
  children?: Area[];
}

interface Box {
  left: number;
  top: number;
  width: number;
  height: number;
}

const HEIGHT = 360;
/** The height of the title of an area that shows its children. */
const TITLE = 24;
/** The margin around those children. */
const INSET = 3;
/** The smallest areas, in pixels, that have a label, and that show their children. */
const LABELED = { width: 56, height: 38 };
const NESTED = { width: 110, height: 80 };
/** Areas of fewer square pixels are merged into one. */
const PIXELS_MIN = 200;

/** `bytes` is the size of the whole, of which `areas` may be only the largest parts. */
export function Treemap({ areas, bytes }: { areas: Area[]; bytes: number }) {
  const element = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(() => setWidth(element.current?.clientWidth ?? 0));
    if (element.current) observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  return (
    // The page's table has the same numbers and links for keyboards and screen readers.
    <div ref={element} class="areas" style={{ height: `${HEIGHT}px` }} aria-hidden="true">
      {width > 0 && <Tiles areas={areas} bytes={bytes} within={{ left: 0, top: 0, width, height: HEIGHT }} gap={3} />}
    </div>
  );
}

function Tiles({ areas, bytes, within, gap }: { areas: Area[]; bytes: number; within: Box; gap: number }) {
  const sum = (some: Area[]): number => some.reduce((total, area) => total + area.bytes, 0);
  const least = (PIXELS_MIN * Math.max(bytes, sum(areas))) / (within.width * within.height);
  const shown = areas.filter((area) => area.bytes >= least).sort((a, b) => b.bytes - a.bytes);
  const rest = bytes - sum(shown);
  if (rest > 0) shown.push({ name: 'other', label: 'other', bytes: rest, historyBytes: 0 });
  const root = hierarchy<{ area?: Area; children?: { area: Area }[] }>({ children: shown.map((area) => ({ area })) }).sum(({ area }) => area?.bytes ?? 0);
  const laid = treemap<typeof root.data>().size([within.width, within.height]).paddingInner(gap).round(true)(root);
  return (
    <>
      {laid.leaves().map(({ data: { area }, x0, x1, y0, y1 }) => {
        const box = { left: within.left + x0, top: within.top + y0, width: x1 - x0, height: y1 - y0 };
        return area && <Tile key={area.href ?? ''} area={area} box={box} />;
      })}
    </>
  );
}

function Tile({ area: { name, label, bytes, historyBytes, href, color = '', children = [] }, box }: { area: Area; box: Box }) {
  const { left, top, width, height } = box;
  const fits = (least: typeof LABELED): boolean => width >= least.width && height >= least.height;
  const isNested = children.length > 0 && fits(NESTED);
  const history = Math.round((100 * historyBytes) / bytes);
  return (
    <div class={`area ${color} ${isNested ? 'nested' : ''}`} style={{ left: `${left}px`, top: `${top}px`, width: `${width}px`, height: `${height}px` }}>
      <a href={href} tabIndex={-1} title={`${shortened(name)}: ${size(bytes)}${history > 0 ? `, ${history} % history` : ''}`}>
        {!isNested && <i class="hatched" style={{ height: `${history}%` }} />}
        {fits(LABELED) && (
          <>
            <span class="key">{shortened(label)}</span>
            <span>{size(bytes)}</span>
          </>
        )}
      </a>
      {isNested && <Tiles areas={children} bytes={bytes} within={{ left: INSET, top: TITLE, width: width - 2 * INSET, height: height - TITLE - INSET }} gap={2} />}
    </div>
  );
}
