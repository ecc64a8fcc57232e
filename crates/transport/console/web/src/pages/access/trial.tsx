// A form that tries a request against the permissions, without sending it and also while authentication is off.

import { useState } from 'preact/hooks';
import { keyOf, prefixRange } from '../../api/bytes';
import { visible } from '../../api/invisible';
import type { Action } from '../../api/permissions';
import { explain, type Users } from './explain';

export function Trial({ data }: { data: Users }) {
  const [name, setName] = useState(data.users.find((other) => other.name !== 'root')?.name ?? data.users[0]?.name ?? '');
  const [action, setAction] = useState<Action>('READ');
  const [isPrefix, setPrefix] = useState(false);
  const [key, setKey] = useState('');
  const [isAllowed, reason] = explain(data, name, action, isPrefix ? prefixRange(keyOf(key)) : { key: keyOf(key) });
  const outcome = data.isEnabled ? (isAllowed ? 'Allowed' : 'Denied') : `Would be ${isAllowed ? 'allowed' : 'denied'}`;
  return (
    <section>
      <h2>Check a permission</h2>
      <div class="bar">
        <select aria-label="User" value={name} onChange={(event) => setName(event.currentTarget.value)}>
          {data.users.map((other) => (
            <option key={other.name} value={other.name}>
              {visible(other.name)}
            </option>
          ))}
        </select>
        <select aria-label="Action" value={action} onChange={(event) => setAction(event.currentTarget.value as Action)}>
          <option value="READ">reads</option>
          <option value="WRITE">writes</option>
        </select>
        <select aria-label="Range" value={isPrefix ? 'prefix' : 'key'} onChange={(event) => setPrefix(event.currentTarget.value === 'prefix')}>
          <option value="key">the key</option>
          <option value="prefix">the prefix</option>
        </select>
        <input class="key" aria-label="Key" placeholder={isPrefix ? 'prefix' : 'key'} value={key} onInput={(event) => setKey(event.currentTarget.value)} />
      </div>
      <p role="status" class="anywhere">
        {(key !== '' || isPrefix) && (
          <>
            <strong class={isAllowed ? 'good' : 'bad'}>{outcome}</strong>: {reason}.
          </>
        )}
      </p>
    </section>
  );
}
