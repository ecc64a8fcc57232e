// What fills the database, by prefix: as areas, and as a table.

import { hierarchy, treemap, treemapSquarify } from 'd3-hierarchy';
import { useRef, useState } from 'preact/hooks';
import { type Base64, keyOf, keyText } from '../api/bytes';
import { call } from '../api/client';
import { useRead } from '../api/hooks';
import { number, type Usage, type Usages } from '../api/messages';
import { linkTo } from '../location';
import { KeyName } from '../parts/name';
import { Fact, Nothing, Problem } from '../parts/notes';
import { ReadablePrefixes } from '../parts/readable-prefixes';
import { Table } from '../parts/table';
import { count, short, size, things } from '../parts/text';

interface Part {
  name: string;
  usage: Usage;
  isFolder: boolean;
  writes: number;
}

const INTERVAL_MS = 5000;
/** Sums over all keys cost the member something. */
const SHARE = 0.02;
const isFolderName = (name: string) => name.endsWith('/');
const bytesOf = (usage: Usage) => number(usage.bytes) + number(usage.old_bytes);

function onlyFolder({ names = [], count: all }: Usages): Base64 | undefined {
  const [only] = names;
  return number(all) === 1 && only && isFolderName(keyText(only.name)) ? only.name : undefined;
}

export function Space({ query }: { query: URLSearchParams }) {
  const prefix = query.get('prefix') ?? '';
  const [order, setOrder] = useState<'size' | 'writes'>('size');
  const before = useRef<{ prefix: string; revision: string; at: number } | undefined>(undefined);
  const { data, error } = useRead(
    async (signal) => {
      const last = before.current?.prefix === prefix ? before.current : undefined;
      const usageBelow = (name: Base64) =>
        call<Usages>('inspection/usage', { prefix: name, limit: 200, since_revision: last?.revision ?? '0' }, signal);
      let reply = await usageBelow(keyOf(prefix));
      // A single prefix says nothing: what lies below it does.
      for (let only = onlyFolder(reply); only !== undefined; only = onlyFolder(reply)) reply = await usageBelow(only);
      const now = performance.now();
      const seconds = last ? (now - last.at) / 1000 : 0;
      before.current = { prefix, revision: reply.header?.revision ?? '0', at: now };
      const parts = (reply.names ?? []).map(({ name, usage = {} }): Part => {
        const text = keyText(name);
        return { name: text, usage, isFolder: isFolderName(text), writes: seconds > 0 ? number(usage.changes) / seconds : 0 };
      });
      return { total: reply.total ?? {}, parts, names: number(reply.count), hasRates: seconds > 0 };
    },
    [prefix],
    { interval: INTERVAL_MS, share: SHARE },
  );
  const parts = [...(data?.parts ?? [])].sort((a, b) =>
    order === 'writes' ? b.writes - a.writes : bytesOf(b.usage) - bytesOf(a.usage),
  );
  const total = data?.total ?? {};
  return (
    <>
      <div class="title">
        <h1>Space</h1>
        <Path prefix={prefix} />
        {prefix !== '' && <a href={linkTo('keys', { prefix })}>Browse keys</a>}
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
      {data && parts.length === 0 && <Nothing>There are no keys.</Nothing>}
      {parts.length > 0 && (
        <>
          <Areas parts={parts} all={bytesOf(total)} />
          {number(total.old_bytes) > 0 && <p class="dim">The gray part of an area is history.</p>}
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
            {parts.map(({ name, usage, isFolder, writes }) => (
              <tr key={name}>
                <th scope="row">
                  <a href={isFolder ? linkTo('space', { prefix: name }) : linkTo('keys', { key: name })}>
                    <KeyName name={keyOf(name)} />
                  </a>
                </th>
                <td class="number">{count(number(usage.keys))}</td>
                <td class="number">{size(number(usage.bytes))}</td>
                <td class="number">{size(number(usage.old_bytes))}</td>
                <td class="number">{data?.hasRates ? short(writes) : '…'}</td>
              </tr>
            ))}
          </Table>
          {data && data.names > parts.length && <p class="dim">and {count(data.names - parts.length)} more</p>}
        </>
      )}
    </>
  );
}

function Path({ prefix }: { prefix: string }) {
  const parts = prefix.split(/(?<=[^/]\/)/);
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

const WIDTH = 1000;
const HEIGHT = 300;
const AREAS_MAX = 60;
/** Smaller areas have no text. */
const [LABEL_WIDTH, LABEL_HEIGHT] = [70, 36];

function Areas({ parts, all }: { parts: Part[]; all: number }) {
  const largest = [...parts].sort((a, b) => bytesOf(b.usage) - bytesOf(a.usage)).slice(0, AREAS_MAX);
  const rest = all - largest.reduce((sum, { usage }) => sum + bytesOf(usage), 0);
  const root = hierarchy<{ part?: Part; bytes?: number; children?: { part?: Part; bytes: number }[] }>({
    children: [...largest.map((part) => ({ part, bytes: bytesOf(part.usage) })), ...(rest > 0 ? [{ bytes: rest }] : [])],
  }).sum(({ bytes = 0 }) => bytes);
  const laid = treemap<typeof root.data>().size([WIDTH, HEIGHT]).tile(treemapSquarify).paddingInner(2)(root);
  return (
    // The table has the same numbers and links for keyboards and screen readers.
    <div class="areas" aria-hidden="true">
      {laid.leaves().map(({ data: { part, bytes = 0 }, x0, x1, y0, y1 }) => {
        const name = part?.name ?? 'others';
        const style = {
          left: `${(x0 / WIDTH) * 100}%`,
          top: `${(y0 / HEIGHT) * 100}%`,
          width: `${((x1 - x0) / WIDTH) * 100}%`,
          height: `${((y1 - y0) / HEIGHT) * 100}%`,
        };
        const history = part && bytes > 0 ? number(part.usage.old_bytes) / bytes : 0;
        return (
          <a
            key={name}
            style={style}
            title={`${name}: ${size(bytes)}, ${Math.round(history * 100)} % of it history`}
            tabIndex={-1}
            href={part?.isFolder ? linkTo('space', { prefix: name }) : part ? linkTo('keys', { key: name }) : undefined}
          >
            <i style={{ height: `${history * 100}%` }} />
            {x1 - x0 > LABEL_WIDTH && y1 - y0 > LABEL_HEIGHT && (
              <>
                <span class="key">{name.replace(/^.+\/(?=.)/, '')}</span>
                <span>{size(bytes)}</span>
              </>
            )}
          </a>
        );
      })}
    </div>
  );
}
