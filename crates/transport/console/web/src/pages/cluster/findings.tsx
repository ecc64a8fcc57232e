// The findings of a report, and its plan.

import { visible } from '../../api/invisible';
import { things } from '../../parts/text';
import { isEtcdctl } from '../../settings';
import type { Report, Step } from './health';

export function Findings({ findings }: Pick<Report, 'findings'>) {
  return (
    <>
      {findings.map(({ id, severity, message, detail }) => (
        <p key={`${id} ${message} ${detail}`}>
          <span class={`tag ${severity === 'critical' ? 'bad' : 'warn'}`}>{severity}</span> {visible(message)}
          {detail && <small>{visible(detail)}</small>}
        </p>
      ))}
    </>
  );
}

export function Plan({ steps, isOpen = false }: { steps: Step[]; isOpen?: boolean }) {
  if (steps.length === 0) return null;
  return (
    <details class="plan" open={isOpen}>
      <summary>What to do: {things(steps.length, 'step')}</summary>
      <p>
        {isEtcdctl ? 'Use a shell with the variables of etcdctl console.' : 'Add your TLS and login flags to the etcdctl commands.'} Commands for a host assume root
        and the systemd unit etcd.
      </p>
      <ol>
        {steps.map(({ risk, host, text, commands }, at) => (
          <li key={at}>
            {risk === 'data-loss' && <strong>May lose writes. </strong>}
            {host && <strong>On the host of {visible(host)}: </strong>}
            {visible(text)}
            {commands.map((command) => (
              <code key={command}>{visible(command)}</code>
            ))}
          </li>
        ))}
      </ol>
    </details>
  );
}
