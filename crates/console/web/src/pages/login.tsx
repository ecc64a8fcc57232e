// Login as an etcd user: the console may do what that user may.

import { useState } from 'preact/hooks';
import { logIn, Refused } from '../api/client';
import { Problem } from '../parts/notes';

/** `trouble` is why a login would fail now, whatever the password. */
export function Login({ trouble, onDone }: { trouble: Error | undefined; onDone: () => void }) {
  const [error, setError] = useState<Error>();
  const problem = error ?? trouble;
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    try {
      await logIn(String(fields.get('name')), String(fields.get('password')));
      onDone();
    } catch (failure) {
      setError(failure as Error);
    }
  };
  return (
    <form class="login" onSubmit={submit}>
      <h1>Log in</h1>
      <p>Authentication is on in this cluster. You will see and change what this etcd user may.</p>
      <label>
        User
        <input name="name" autocomplete="username" autofocus required />
      </label>
      <label>
        Password
        <input name="password" type="password" autocomplete="current-password" />
      </label>
      {problem && <Problem error={problem} what="Logging in" />}
      {problem instanceof Refused && problem.needsLeader && (
        <p>
          If this lasts, most members are down or this one is cut off from them. Try the console of another member, and start those that are
          down. A tab in which you are logged in already shows who is missing.
        </p>
      )}
      <button type="submit" class="primary">
        Log in
      </button>
    </form>
  );
}
