// What fills the database, by prefix: as areas, and as a table.

import { useRef, useState } from 'preact/hooks';
import { type Base64, keyOf, keyText } from '../api/bytes';
import { call } from '../api/client';
import { useRead } from '../api/hooks';
import { number, type Usage, type Usages } from '../api/messages';
import { linkTo } from '../location';
import { KeyName } from '../parts/name';
import { Fact, Nothing, Problem } from '../parts/notes';
import { ReadTime } from '../parts/read-time';
import { ReadablePrefixes } from '../parts/readable-prefixes';
import { Table } from '../parts/table';
import { count, short, size, things } from '../parts/text';
import { type Area, Treemap } from '../parts/treemap';

interface Part {
  name: string;
  usage: Usage;
  isFolder: boolean;
  writes: number;
}

const INTERVAL_MS = 5000;
/** A sum over all keys takes the member's CPU. Both levels together get less than 1 % of a core. */
const SHARE = 0.004;
/** The second level of the map takes another pass over the keys, so it is read less often. */
const SECOND_LEVEL = { interval: 6 * INTERVAL_MS, share: SHARE / 3 };
/** Levels that are skipped while there is a single prefix, and that have a link in the path. */
const LEVELS_MAX = 16;
const isFolderName = (name: string) => name.endsWith('/');
const linkOf = (name: string): string => (isFolderName(name) ? linkTo('space', { prefix: name }) : linkTo('keys', { key: name }));
const bytesOf = (usage: Usage) => number(usage.bytes) + number(usage.old_bytes);

function onlyFolder({ names = [], count: all }: Usages): Base64 | undefined {
  const [only] = names;
  return number(all) === 1 && only && isFolderName(keyText(only.name)) ? only.name : undefined;
}

export function Space({ query }: { query: URLSearchParams }) {
  const prefix = query.get('prefix') ?? '';
  const [order, setOrder] = useState<'size' | 'writes'>('size');
  const [round, setRound] = useState(0);
  const before = useRef<{ prefix: string; revision: string; at: number } | undefined>(undefined);
  const { data, error } = useRead(
    async (signal) => {
      const last = before.current?.prefix === prefix ? before.current : undefined;
      const usageBelow = (name: Base64) =>
        call<Usages>('inspection/usage', { prefix: name, limit: 200, since_revision: last?.revision ?? '0' }, signal);
      let parent = keyOf(prefix);
      let reply = await usageBelow(parent);
      // A single prefix says nothing: what lies below it does.
      for (let level = 0; level < LEVELS_MAX; level += 1) {
        const only = onlyFolder(reply);
        if (only === undefined) break;
        parent = only;
        reply = await usageBelow(parent);
      }
      const now = performance.now();
      const seconds = last ? (now - last.at) / 1000 : 0;
      before.current = { prefix, revision: reply.header?.revision ?? '0', at: now };
      const parts = (reply.names ?? []).map(({ name, usage = {} }): Part => {
        const text = keyText(name);
        return { name: text, usage, isFolder: isFolderName(text), writes: seconds > 0 ? number(usage.changes) / seconds : 0 };
      });
      return { parent, total: reply.total ?? {}, parts, names: number(reply.count), hasRates: seconds > 0, time: Date.now() };
    },
    [prefix],
    { interval: INTERVAL_MS, share: SHARE, version: round },
  );
  const parts = [...(data?.parts ?? [])].sort((a, b) =>
    order === 'writes' ? b.writes - a.writes : bytesOf(b.usage) - bytesOf(a.usage),
  );
  const total = data?.total ?? {};
  const colors = colorsOf(parts);
  return (
    <>
      <div class="title">
        <h1>Space</h1>
        <Path prefix={prefix} />
        {prefix !== '' && <a href={linkTo('keys', { prefix })}>Browse keys</a>}
        {data && <ReadTime time={data.time} onRefresh={() => setRound(round + 1)} />}
      </div>
      {error && <Problem error={error} />}
      {error && <ReadablePrefixes page="space" error={error} />}
      {data && (
        <dl class="facts">
          <Fact name="Keys">{count(number(total.keys))}</Fact>
          <Fact name="Live data">{size(number(total.bytes))}</Fact>
          <Fact name="History (until compaction)">
            {size(number(total.old_bytes))} in {things(number(total.old_versions), 'version')}
          </Fact>
        </dl>
      )}
      {data && parts.length === 0 && <Nothing>There are no keys{prefix && ' with this prefix'}.</Nothing>}
      {data && parts.length > 0 && (
        <>
          <SpaceMap parent={data.parent} parts={parts} bytes={bytesOf(total)} colors={colors} round={round} />
          {number(total.old_bytes) > 0 && (
            <p class="dim with-swatch">
              <i class="swatch hatched" />
              Hatched areas are history, which compaction removes.
            </p>
          )}
          <Table
            label="Prefixes"
            head={
              <>
                <th>Prefix</th>
                <th class="number">Keys</th>
                <th class="number" aria-sort={order === 'size' ? 'descending' : undefined}>
                  <button type="button" class="quiet" onClick={() => setOrder('size')}>
                    Live data
                  </button>
                </th>
                <th class="number">History</th>
                <th class="number" aria-sort={order === 'writes' ? 'descending' : undefined}>
                  <button type="button" class="quiet" onClick={() => setOrder('writes')}>
                    Writes/s
                  </button>
                </th>
              </>
            }
          >
            {parts.map(({ name, usage, writes }) => (
              <tr key={name}>
                <th scope="row">
                  <a class="with-swatch" href={linkOf(name)}>
                    <i class={`swatch ${colors.get(name) ?? ''}`} />
                    <KeyName name={keyOf(name)} />
                  </a>
                </th>
                <td class="number">{count(number(usage.keys))}</td>
                <td class="number">{size(number(usage.bytes))}</td>
                <td class="number">{size(number(usage.old_bytes))}</td>
                <td class="number">{data.hasRates ? short(writes) : '…'}</td>
              </tr>
            ))}
          </Table>
          {data.names > parts.length && <p class="dim">and {count(data.names - parts.length)} more</p>}
        </>
      )}
    </>
  );
}

function Path({ prefix }: { prefix: string }) {
  const all = prefix.split(/(?<=[^/]\/)/);
  const parts = all.length > LEVELS_MAX ? [all.slice(0, -LEVELS_MAX).join(''), ...all.slice(-LEVELS_MAX)] : all;
  return (
    <nav class="path key" aria-label="Prefix">
      <a href={linkTo('space')}>all keys</a>
      {prefix !== '' &&
        parts.map((part, at) => (
          <a key={at} href={linkTo('space', { prefix: parts.slice(0, at + 1).join('') })}>
            <KeyName name={keyOf(part)} />
          </a>
        ))}
    </nav>
  );
}

/** The number of `hue` classes in space.css. */
const HUES = 8;

/** A color for each prefix. The largest ones all differ, and keep their colors when their order changes. Single keys share one. */
function colorsOf(parts: Part[]): Map<string, string> {
  const names = parts
    .filter(({ isFolder }) => isFolder)
    .sort((a, b) => bytesOf(b.usage) - bytesOf(a.usage))
    .map(({ name }) => name);
  return new Map([...names.slice(0, HUES).sort(), ...names.slice(HUES).sort()].map((name, at) => [name, `hue${at % HUES}`]));
}

function areaOf(name: string, usage: Usage): Area {
  return { name, label: name.replace(/^.+\/(?=.)/, ''), bytes: bytesOf(usage), historyBytes: number(usage.old_bytes), href: linkOf(name) };
}

interface MapProps {
  /** The prefix whose children `parts` are. */
  parent: Base64;
  parts: Part[];
  bytes: number;
  colors: Map<string, string>;
  /** Changes when the user refreshes the page's data. */
  round: number;
}

function SpaceMap({ parent, parts, bytes, colors, round }: MapProps) {
  const hasFolders = parts.some(({ isFolder }) => isFolder);
  // If this call fails, the map has one level.
  const { data } = useRead(
    async (signal) => (hasFolders ? call<Usages>('inspection/usage', { prefix: parent, depth: 2, limit: 500 }, signal) : undefined),
    [parent, hasFolders],
    { ...SECOND_LEVEL, version: round },
  );
  const inner = (data?.names ?? []).map(({ name, usage = {} }) => areaOf(keyText(name), usage));
  const areas = parts.map(({ name, usage, isFolder }): Area => {
    const children = isFolder ? inner.filter((child) => child.name !== name && child.name.startsWith(name)) : [];
    return { ...areaOf(name, usage), color: colors.get(name), children };
  });
  return <Treemap areas={areas} bytes={bytes} />;
}
