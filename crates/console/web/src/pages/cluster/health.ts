// What the answers of the members mean for the cluster.

import { visible } from '../../api/invisible';
import { hex, type MemberState } from '../../api/messages';

export interface Health {
  voters: number;
  majority: number;
  /** How many voters answer. */
  answering: number;
  /** The voters that do not. */
  missing: MemberState[];
  /** How many more voters may fail, whichever they are, before writes stop. Negative without a majority. */
  spare: number;
}

export const nameOf = ({ member }: MemberState) => visible(member.name || hex(member.ID));

/** A member of etcd has no status for its peers, but saying so is an answer. */
export const answers = ({ status, error = '' }: MemberState) => status !== undefined || error.startsWith('a member of etcd');

export function healthOf(members: MemberState[], arbiters: string[] = []): Health {
  const voters = members.filter(({ member }) => !member.isLearner);
  const answering = voters.filter(answers);
  const majority = Math.floor(voters.length / 2) + 1;
  // Arbiters hold no keys, so a majority of them alone serves nobody.
  const withKeys = answering.filter(({ member }) => !arbiters.includes(member.ID));
  return {
    voters: voters.length,
    majority,
    answering: answering.length,
    missing: voters.filter((state) => !answers(state)),
    spare: Math.min(answering.length - majority, withKeys.length - 1),
  };
}

/** Whether writes go on and what would stop them, in one sentence. */
export function verdictOf({ voters, missing, spare }: Health, hasLeader: boolean): { level: 'good' | 'warn' | 'bad'; text: string } {
  if (spare < 0) return { level: 'bad', text: hasLeader ? 'This member reaches no majority' : 'No majority: writes have stopped' };
  if (!hasLeader) return { level: 'bad', text: 'No leader: writes wait for an election' };
  if (spare === 0) return { level: 'warn', text: voters === 1 ? 'Losing the only voting member stops writes' : 'One more loss stops writes' };
  const more = missing.length > 0 ? ' more' : '';
  return { level: more ? 'warn' : 'good', text: `The cluster survives the loss of ${spare}${more} member${spare === 1 ? '' : 's'}` };
}
