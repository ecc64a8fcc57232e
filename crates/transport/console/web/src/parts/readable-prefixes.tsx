// Where a user who may not read everything can go instead.

import { keyText } from '../api/bytes';
import { Refused } from '../api/client';
import { useRead } from '../api/hooks';
import { readableBelow } from '../api/rights';
import { linkTo } from '../location';
import { KeyName } from './name';

/** Links to `page` for each prefix that the user may read, if `error` is a want of permission. */
export function ReadablePrefixes({ page, error }: { page: string; error: Error }) {
  const isForbidden = error instanceof Refused && error.isForbidden;
  const { data = [] } = useRead(async () => (isForbidden ? readableBelow('') : []), [isForbidden]);
  const prefixes = data.filter(({ isPrefix }) => isPrefix);
  if (prefixes.length === 0) return null;
  return (
    <ul class="points">
      {prefixes.map(({ name }) => (
        <li key={name}>
          You may read{' '}
          <a href={linkTo(page, { prefix: keyText(name) })}>
            <KeyName name={name} />
          </a>
        </li>
      ))}
    </ul>
  );
}
