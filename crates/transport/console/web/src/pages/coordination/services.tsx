// Registered services, and the instances of one of them.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { type Base64, fromText, keyOf, keyText } from '../../api/bytes';
import { useRead } from '../../api/hooks';
import type { KeyValue } from '../../api/messages';
import { useReadScope } from '../../api/rights';
import { linkTo } from '../../location';
import { NAME_MAX, Text } from '../../parts/name';
import { Nothing, Problem } from '../../parts/notes';
import { Who } from '../../parts/stamp';
import { Table } from '../../parts/table';
import { count, shortened } from '../../parts/text';
import { summary } from '../../values/recognize';
import { Age, headOf, Opener, type Owner, Owners, readPermitted, SCHEDULE } from './owners';
import { type Instance, instanceOf, scan } from './registry';

const SERVICES_SHOWN = 100;

export function Services({ prefix }: { prefix: string }): JSX.Element {
  const { data, error } = useRead((signal) => readPermitted(keyOf(prefix), (name) => scan(name, signal)), [prefix], { ...SCHEDULE, delay: prefix ? 200 : 0 });
  const [opened, setOpened] = useState<Base64>();
  const scope = useReadScope();
  const services = new Map<Base64, Instance[]>();
  const all = data?.flatMap(({ instances }) => instances) ?? [];
  for (const instance of all) {
    if (!services.get(instance.service)?.push(instance)) services.set(instance.service, [instance]);
  }
  const isCut = services.size > SERVICES_SHOWN || data?.some((part) => part.isCut);
  // A resolver uses every key under the name, also those of nested services.
  const keysOf = (name: Base64): KeyValue[] => all.map(({ kv }) => kv).filter(({ key }) => atob(key).startsWith(`${atob(name)}/`));
  return (
    <section>
      <h2>Services</h2>
      {error && <Problem error={error} />}
      {data && services.size === 0 && !isCut && <Nothing>There are no services{prefix && ' with this prefix'}{scope}.</Nothing>}
      {services.size > 0 && (
        <Table label="Services" kind="cards" head={headOf(['Service', 'Instances', 'Without lease'])}>
          {[...services].slice(0, SERVICES_SHOWN).map(([name, instances]) => (
            <tr key={name}>
              <Opener name={name} opened={opened} onOpen={setOpened} />
              <td data-label="Instances">{count(instances.length)}</td>
              <td data-label="Without lease">{count(instances.filter(({ kv }) => !kv.lease).length)}</td>
            </tr>
          ))}
        </Table>
      )}
      {isCut && <p class="dim">The search has stopped early, so services or instances may be missing. Filter by prefix.</p>}
      {opened !== undefined && services.has(opened) && (
        <Owners key={opened} title="Instances of" name={opened} titles={['Address', 'Who', 'For', 'TTL', 'Metadata']} keys={keysOf(opened)} row={(owner) => <Registered {...owner} />} />
      )}
    </section>
  );
}

function Registered({ kv, created, ttl }: Owner): JSX.Element {
  const { address = '', metadata = '' } = instanceOf(kv) ?? {};
  // `summary` hides secrets.
  const shown = (text: string): JSX.Element => <Text text={shortened(summary(kv.key, fromText(text), 2 * NAME_MAX), NAME_MAX)} />;
  return (
    <>
      <th scope="row">
        <a class="key" href={linkTo('keys', { key: keyText(kv.key) })}>
          {shown(address)}
        </a>
      </th>
      <td data-label="Who" class="wide">
        <Who stamp={created} />
      </td>
      <td data-label="For" class="wide">
        <Age stamp={created} />
      </td>
      <td data-label="TTL">{ttl}</td>
      <td data-label="Metadata" class="wide">
        {metadata && <span class="key">{shown(metadata)}</span>}
      </td>
    </>
  );
}
