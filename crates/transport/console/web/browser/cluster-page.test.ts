// The Overview page and the header, in good times and in bad ones.

import { randomBytes } from 'node:crypto';
import { expect } from 'vitest';
import { audit } from './audit';
import { test } from './browser';
import { Cluster } from './cluster';
import { button, confirm, dialog, editable, go, insist, item, logIn, row, value, visible, visit } from './steps';

test('the page says whether one more loss stops writes, while the leadership moves and a member is replaced', async ({ open }) => {
  const cluster = await Cluster.start(3, ['--console=edit', '--console-name=production <eu>', '--console-color=#c00']);
  const page = await open(cluster, '', { member: 1 });
  await visible(page, 'The cluster survives the loss of 1 member');
  await visible(page, '3 of 3 voting members answer; writes need 2.');
  await visible(row(page, 'm1'), /\d kB of 2\.1 GB \(0\s%\)/);

  const identity = page.getByRole('banner').getByRole('link', { name: 'production <eu> m2' });
  expect(await identity.evaluate((link) => getComputedStyle(link).backgroundColor)).toBe('rgb(204, 0, 0)');
  await editable(page);
  await expect.poll(() => page.title()).toBe('Overview · production <eu> · retcd');
  await audit(page, 'cluster');

  const follower = row(page, /^m[12].*follower/).first();
  const name = (await follower.getByRole('rowheader').innerText()).slice(0, 2);
  await button(follower, 'Make leader').click();
  await audit(page, 'dialog-make-leader');
  await insist(page, 'Make leader');
  await row(page, name).getByRole('cell', { name: 'leader', exact: true }).waitFor();

  await cluster.kill(2);
  await visible(page, 'One more loss stops writes');
  await visible(page, 'm3 does not answer. 2 of 3 voting members answer');
  await audit(page, 'cluster-one-missing');
  await button(row(page, 'm3'), 'Remove').click();
  await audit(page, 'dialog-remove');
  await insist(page, 'Remove');
  await visible(page, '2 of 2 voting members answer');
  await button(page, 'Add a member').click();
  await dialog(page).getByLabel('Peer URLs of the new member').fill(cluster.members[2]?.peerUrl ?? '');
  await audit(page, 'dialog-add');
  await insist(page, 'Add');
  await button(row(page, 'no answer (learner)'), 'Promote').click();
  await audit(page, 'dialog-promote');
  await page.keyboard.press('Escape');
  await expect.poll(() => page.evaluate(() => document.activeElement?.textContent)).toBe('Promote');
});

test('with two of three members dead, a user learns who is missing and what to do, and no page is empty', async ({ open }) => {
  const cluster = await Cluster.start(3, ['--console=edit']);
  await cluster.put('app/color', 'red');
  await cluster.addUsers();
  await cluster.call('auth/enable');
  const [page, limited] = await Promise.all([open(cluster), open(cluster, 'keys')]);
  await Promise.all([logIn(page, 'root'), logIn(limited, 'billing')]);
  await Promise.all([editable(page), button(limited, 'New').waitFor()]);
  await Promise.all([cluster.kill(1), cluster.kill(2)]);

  await visible(page, 'No quorum: writes have stopped');
  await page.reload();
  await visible(page, 'm2 and m3 do not answer. 1 of 3 voting members answers; writes need 2.');
  await visible(page, 'This starts the member only if it has data');
  await visible(page, 'doctor --lost');
  expect(await page.getByRole('link', { name: 'm2' }).getAttribute('href')).toBe(`${cluster.members[1]?.url}/console/`);
  await expect.poll(() => page.getByRole('main').getByRole('button', { disabled: false }).count()).toBe(0);
  await audit(page, 'cluster-no-majority');

  // The prefixes of a user come from the leader, and are remembered.
  await limited.reload();
  await visible(limited, 'This member has no leader. You see its own copy');
  await item(limited, 'app/').click();
  await item(limited, 'color').click();
  await visible(value(limited), 'red');
  await audit(limited, 'keys-no-leader');
  await button(limited, 'Log out billing').click();
  await visible(limited, 'Logging in needs a leader, and this member has none.');
  await audit(limited, 'login-no-leader');

  await go(page, 'Space');
  await row(page, 'app/color').waitFor();
  await go(page, 'Coordination');
  await visible(page, 'There are no locks or elections.');
  await visible(page, 'Listing leases needs a leader, and this member has none.');
  await go(page, 'Access');
  await visible(page, 'Reading users and roles needs a leader, and this member has none.');

  cluster.startMember(1);
  await row(page, 'billing').waitFor();
  await go(page, 'Overview');
  await visible(page, 'One more loss stops writes');
  await cluster.kill(0);
  await visible(page, 'The other members may know more: m2, m3.');
  expect(await page.getByText('One more loss').count()).toBe(0);
});

test('a full database is explained to all, and root makes room with the buttons', async ({ open }) => {
  const cluster = await Cluster.start(1, ['--console=edit', '--quota-backend-bytes=2000000', '--auto-disarm-after=0']);
  await cluster.addUsers();
  const overwrite = () => cluster.put('app/large', randomBytes(100_000)).catch((error: Error) => error.message);
  await expect.poll(overwrite, { interval: 1 }).toContain('database space exceeded');
  await cluster.call('auth/enable');

  const page = await open(cluster, 'space');
  await logIn(page, 'billing');
  await visible(page, 'The alarm NOSPACE is raised');
  await page.getByRole('link', { name: 'What to do' }).click();
  const steps = page.getByRole('region', { name: 'Quota' });
  await visible(steps, 'Only users with the role root may change the cluster. Use the commands.');
  await visible(steps, /etcdctl compact \d+/);
  expect(await page.getByRole('main').getByRole('button').count()).toBe(0);

  await button(page, 'Log out billing').click();
  await logIn(page, 'root');
  await visible(steps, /m1 uses \d\.\d MB of 2\.0 MB/);
  await button(steps, 'Compact').waitFor();
  await audit(page, 'cluster-nospace');
  for (const action of ['Compact', 'Defragment m1', 'Disarm']) {
    await button(steps, action).click();
    await audit(page, `dialog-${action.split(' ')[0]?.toLowerCase()}`);
    await confirm(page, action);
  }
  await steps.waitFor({ state: 'detached' });
  await cluster.call('kv/put', { key: btoa('app/again') }, await cluster.tokenOf('root'));
});

test('the CORRUPT alarm blames no member without hashes, and is disarmed', async ({ open }) => {
  const cluster = await Cluster.start(1, ['--console=edit']);
  const { header } = await cluster.call<{ header: { member_id: string } }>('maintenance/status');
  await cluster.call('maintenance/alarm', { action: 'ACTIVATE', alarm: 'CORRUPT', memberID: header.member_id });
  const page = await open(cluster);
  await visible(page, 'Writes are refused: the CORRUPT alarm is active');
  await visible(page, 'It names m1, but a corrupt leader may blame a healthy member.');
  await button(page, 'Disarm').click();
  await audit(page, 'dialog-corrupt');
  await confirm(page, 'Disarm');
  await expect.poll(() => page.getByText('CORRUPT').count()).toBe(0);
});

test('observers and arbiters are named, and can neither be promoted nor lead', async ({ open }) => {
  const cluster = await Cluster.start(1, ['--console=edit']);
  await cluster.join('far', '--observer');
  await cluster.join('third', '--arbiter');
  const page = await open(cluster);
  for (const kind of ['observer', 'arbiter']) {
    await expect.poll(() => row(page, kind).getByRole('button').allInnerTexts()).toEqual(['Remove']);
  }
});

test('without --console=edit nothing can be changed, and without a name the cluster goes by its id', async ({ open }) => {
  const cluster = await Cluster.start(1);
  await cluster.put('a/k', 'v');
  const { header } = await cluster.call<{ header: { cluster_id: string; member_id: string } }>('maintenance/status');
  await cluster.call('maintenance/alarm', { action: 'ACTIVATE', alarm: 'NOSPACE', memberID: header.member_id });
  const page = await open(cluster);
  await page.getByRole('link', { name: `${BigInt(header.cluster_id).toString(16)} m1` }).waitFor();
  await visible(page, 'read only');
  await visible(page, 'the member was started without --console=edit. Use the commands.');
  expect(await page.getByRole('main').getByRole('button').count()).toBe(0);
  await visit(page, 'keys?key=a/k');
  await visible(value(page), 'v');
  await item(page, 'a/').waitFor();
  expect(await page.getByRole('button', { name: /^(edit|delete|new)/i }).count()).toBe(0);
});

test('a shadow shows its verdict and the keys', async ({ open }) => {
  const cluster = await Cluster.start(1, ['--console=edit']);
  await cluster.put('color', 'green');
  await cluster.join('trial', '--shadow');
  const page = await open(cluster, '', { member: 1 });
  await visible(page, /No differences in [01] compared revisions, up to revision 2/);
  await visible(page.getByRole('region', { name: 'Shadow comparison' }), 'matches at revision 2');
  expect(await button(page, 'Promote').count()).toBe(0);
  await audit(page, 'cluster-shadow');
  await go(page, 'Keys');
  await item(page, 'color').click();
  await visible(page, 'green');
});

test.for([false, true])('the rollback is shown only during a migration (%s)', async (isHeld, { open }) => {
  const page = await open(await Cluster.start(1, [`--hold-cluster-version=${isHeld}`]));
  await visible(page, '1 of 1 voting member answers');
  await expect.poll(() => page.getByRole('heading', { name: 'Rollback to etcd' }).count()).toBe(Number(isHeld));
});
