// The editor of a value that is text.

import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { fromText } from '../../api/bytes';
import { splitAtInvisible } from '../../api/invisible';
import { useNeedsLeader } from '../../api/leader';
import type { KeyValue } from '../../api/messages';
import { drafts } from '../../drafts';
import { Question } from '../../parts/dialog';
import { TextDifferences } from '../../parts/differences';
import { Text } from '../../parts/name';
import { Problem } from '../../parts/notes';
import { Hidden, type Secrets } from '../../parts/secrets';
import { jsonError } from '../../values/json';
import { storedText } from '../../values/reading';
import { holdsSecret } from '../../values/recognize';
import { putUnchanged } from './writes';

const textOfKey = (kv: KeyValue) => storedText(kv.value ?? '') ?? '';

export function Editor({ kv, secrets, isHidden, onClose }: { kv: KeyValue; secrets: Secrets; isHidden: boolean; onClose: () => void }) {
  const original = textOfKey(kv);
  const [text, setText] = useState(drafts.edit?.text ?? original);
  const [base, setBase] = useState(kv);
  const [theirs, setTheirs] = useState<KeyValue>();
  const [broken, setBroken] = useState<string>();
  const [isSaving, setSaving] = useState(false);
  const [error, setError] = useState<Error>();
  const leaderGuard = useNeedsLeader();
  const field = useRef<HTMLTextAreaElement>(null);
  useLayoutEffect(() => field.current?.focus(), []);
  useLayoutEffect(() => {
    drafts.edit = text === textOfKey(base) ? undefined : { base, text };
  }, [base, text]);
  // A text field turns every end of a line into a line feed.
  const hasCrLf = original.includes('\r\n') && !/[\r\n]/.test(original.replaceAll('\r\n', ''));
  const invisible = [...new Set(splitAtInvisible(text).filter((_, at) => at % 2 === 1))];
  const save = async () => {
    // Text that is typed during the request would be lost when the editor closes.
    setSaving(true);
    const other = await putUnchanged(base, fromText(text)).finally(() => setSaving(false));
    setTheirs(other);
    if (!other && field.current) onClose();
  };
  const submit = (event: Event) => {
    event.preventDefault();
    if (theirs || isSaving || leaderGuard.disabled) return;
    setError(undefined);
    const wasJson = /^\s*[[{"]/.test(original) && jsonError(original) === undefined;
    const complaint = wasJson ? jsonError(text) : undefined;
    setBroken(complaint);
    if (complaint === undefined) save().catch(setError);
  };
  return (
    <>
      <form class="editor" hidden={isHidden} onSubmit={submit}>
        <textarea
          ref={field}
          aria-label="Value"
          spellcheck={false}
          readOnly={isSaving}
          value={text.replace(/\r\n?/g, '\n')}
          onInput={({ currentTarget: { value } }) => setText(hasCrLf ? value.replaceAll('\n', '\r\n') : value)}
          onKeyDown={(event) => {
            if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) submit(event);
            if (event.key === 'Escape' && !drafts.edit) onClose();
          }}
        />
        {invisible.length > 0 && (
          <p class="notice warn">
            The value has invisible characters, which this field does not show: <Text text={invisible.join(' ')} />
          </p>
        )}
        {original.includes('\r') && !hasCrLf && <p class="notice warn">This value has mixed line endings. Editing it converts them to LF.</p>}
        {error && <Problem error={error} />}
        {theirs && (
          <div class="notice bad" role="alert">
            <p>
              <strong>This key has {theirs.mod_revision ? 'changed' : 'been deleted'} since you opened it.</strong> Your version differs as follows:
            </p>
            {!secrets.areShown && holdsSecret(kv.key, theirs.value ?? '') ? <Hidden secrets={secrets} /> : <TextDifferences before={textOfKey(theirs)} after={text} />}
            <div class="bar">
              {[text, textOfKey(theirs)].map((chosen, at) => (
                <button
                  type="button"
                  onClick={() => {
                    setText(chosen);
                    setBase(theirs);
                    setTheirs(undefined);
                  }}
                >
                  {at === 0 ? 'Keep my version' : 'Use the stored version'}
                </button>
              ))}
            </div>
          </div>
        )}
        <div class="actions">
          <button type="button" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" class="primary" disabled={theirs !== undefined} title="Ctrl+Enter" {...leaderGuard}>
            Save
          </button>
        </div>
      </form>
      {broken !== undefined && (
        <Question title="Save invalid JSON?" action="Save anyway" isDangerous onConfirm={save} onClose={() => setBroken(undefined)}>
          <p>The value was valid JSON. Programs that read it may fail after this change.</p>
          <pre>
            <Text text={broken} />
          </pre>
        </Question>
      )}
    </>
  );
}
