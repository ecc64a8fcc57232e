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
      <p>Log in with an etcd user.</p>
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
          If this persists, the cluster has lost its quorum or this member is partitioned from it. Try the console of another member, and
          start the members that are down. A tab in which you are still logged in shows which ones.
        </p>
      )}
      <button type="submit" class="primary">
        Log in
      </button>
    </form>
  );
}
