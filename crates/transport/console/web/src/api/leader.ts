// Whether the member that answers the console has a leader. Changes need one.

import { createContext } from 'preact';
import { useContext } from 'preact/hooks';

/** True until a status says otherwise. */
export const LeaderContext = createContext(true);

/** The attributes of a button that changes something. They disable it while there is no leader. */
export function useNeedsLeader(): { disabled?: true; title?: string } {
  return useContext(LeaderContext) ? {} : { disabled: true, title: 'Changes need a leader.' };
}
