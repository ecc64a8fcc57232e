// Secrets are hidden until the user asks for them, and then only those of one key.

import { useState } from 'preact/hooks';

export interface Secrets {
  areShown: boolean;
  show: (areShown: boolean) => void;
}

export function useSecrets(): Secrets {
  const [areShown, show] = useState(false);
  return { areShown, show };
}

export function SecretsButton({ secrets: { areShown, show } }: { secrets: Secrets }) {
  return (
    <button type="button" onClick={() => show(!areShown)}>
      {areShown ? 'Hide secret' : 'Show secret'}
    </button>
  );
}

/** Stands in the place of a secret. */
export function Hidden({ secrets }: { secrets: Secrets }) {
  return (
    <div class="concealed bar">
      <span class="dim">Hidden because this looks like a secret.</span>
      <SecretsButton secrets={secrets} />
    </div>
  );
}
