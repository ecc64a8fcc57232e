// What the answers of the members mean for the cluster.

import type { MemberState, Redundancy } from '../../api/messages';

export interface Health {
  voters: number;
  majority: number;
  /** How many voters answer. */
  answering: number;
  /** The voters that do not. */
  missing: MemberState[];
  /** The voters that answer, but that the leader cannot rely on: they lag or have damaged files. */
  unfit: MemberState[];
  /** The voters without which the others would lack a quorum or data, as the leader says. */
  needed: MemberState[];
  /** Whether one voter at most has all data, though several should. */
  lacksSecondCopy: boolean;
  /** How many more voters may fail, whichever they are, before writes stop. Negative without a majority. */
  spare: number;
}

/** A member of etcd has no status for its peers, but saying so is an answer. */
export const answers = ({ status, error = '' }: MemberState) => status !== undefined || error.startsWith('a member of etcd');

export function healthOf(members: MemberState[], arbiters: string[] = [], { voters: states = [], copies = 0 }: Redundancy = {}): Health {
  const voters = members.filter(({ member }) => !member.isLearner);
  const answering = voters.filter(answers);
  const majority = Math.floor(voters.length / 2) + 1;
  // Arbiters hold no keys, so a majority of them alone serves nobody.
  const withKeys = answering.filter(({ member }) => !arbiters.includes(member.ID));
  const stateOf = ({ member }: MemberState) => states.find((state) => state.member === member.ID);
  const unfit = answering.filter((voter) => {
    const state = stateOf(voter);
    return state !== undefined && (!state.is_caught_up || state.is_damaged);
  });
  const needed = voters.filter((voter) => stateOf(voter)?.is_needed);
  const spare = Math.min(answering.length - majority, withKeys.length - 1);
  return {
    unfit,
    needed,
    lacksSecondCopy: states.length > 0 && copies < 2 && voters.length - arbiters.length > 1,
    voters: voters.length,
    majority,
    answering: answering.length,
    missing: voters.filter((state) => !answers(state)),
    spare: spare < 0 ? spare : needed.length > 0 ? 0 : Math.max(Math.min(spare, 1), spare - unfit.length),
  };
}

/** Whether writes go on and what would stop them, in one sentence. */
export function verdictOf({ voters, missing, unfit, lacksSecondCopy, spare }: Health, hasLeader: boolean): { level: 'good' | 'warn' | 'bad'; text: string } {
  if (spare < 0) return { level: 'bad', text: hasLeader ? 'No quorum can be reached from here' : 'No quorum: writes have stopped' };
  if (!hasLeader) return { level: 'bad', text: 'No leader: writes wait for an election' };
  if (lacksSecondCopy) return { level: 'warn', text: 'Only one copy of the data is left' };
  if (spare === 0) return { level: 'warn', text: voters === 1 ? 'Losing the only voting member stops writes' : 'One more loss stops writes' };
  const more = missing.length + unfit.length > 0 ? ' more' : '';
  return { level: more ? 'warn' : 'good', text: `The cluster survives the loss of ${spare}${more} member${spare === 1 ? '' : 's'}` };
}
