// A value in one of its forms.

import { useEffect, useMemo, useState } from 'preact/hooks';
import { type Base64, keyText, toBytes } from '../api/bytes';
import { useRead } from '../api/hooks';
import type { KeyValue } from '../api/messages';
import type { Form } from '../values/forms';
import { readValue, storedText } from '../values/reading';
import { copy, download } from './clipboard';
import { JsonTree } from './json-tree';
import { Text } from './name';
import { Problem } from './notes';
import { Hidden, type Secrets, SecretsButton } from './secrets';
import { size } from './text';
import { YamlText } from './yaml-text';

export function ValueView({ kv, secrets }: { kv: KeyValue; secrets: Secrets }) {
  const [wanted, setWanted] = useState<Form['name']>();
  const [showsManagedFields, setShowsManagedFields] = useState(false);
  const [said, setSaid] = useState('');
  const { data, error } = useRead(
    (signal) => readValue(kv.key, kv.value ?? '', { showsSecrets: secrets.areShown, showsManagedFields, revision: kv.mod_revision }, signal),
    [kv.key, secrets.areShown],
    { version: `${kv.mod_revision} ${showsManagedFields}` },
  );
  useEffect(() => setSaid(''), [data?.value]);
  if (error) return <Problem error={error} />;
  if (!data) return null;
  const { value, forms, hidden, note } = data;
  const form = forms.find(({ name }) => name === wanted) ?? forms[0];
  const isHidden = hidden.includes(form);
  return (
    <div class="value">
      {note && (
        <p>
          <Text text={note} />
        </p>
      )}
      <div class="bar">
        <div class="bar" role="group" aria-label="Format">
          {forms.map(({ name }) => (
            <button key={name} type="button" aria-pressed={name === form.name} onClick={() => setWanted(name)}>
              {name}
            </button>
          ))}
        </div>
        {!isHidden && (hidden.length > 0 || secrets.areShown) && <SecretsButton secrets={secrets} />}
        {form.isLikeKubectl && !isHidden && (
          <label class="check">
            <input type="checkbox" checked={showsManagedFields} onChange={(event) => setShowsManagedFields(event.currentTarget.checked)} />
            Managed fields
          </label>
        )}
        <Exports name={kv.key} value={value} shown={form.isStored || isHidden || form.name === 'Summary' ? undefined : form} onDone={setSaid} />
      </div>
      <p role="status">{said}</p>
      {isHidden ? <Hidden secrets={secrets} /> : <Content key={form.name} form={form} />}
    </div>
  );
}

/** The layout of more text than this takes a browser hundreds of megabytes. */
const CHARACTERS_MAX = 2_000_000;
const LINES_MAX = 100_000;

function Content({ form }: { form: Form }) {
  const text = useMemo(form.text, [form]);
  const content = useMemo(() => {
    if (form.json) return <JsonTree json={form.json} bytes={text.length} />;
    const start = text.slice(0, CHARACTERS_MAX).split('\n', LINES_MAX).join('\n');
    return (
      <>
        {form.name === 'YAML' ? <YamlText text={start} /> : <Text text={start} />}
        {start.length < text.length && <span class="dim">{'\n'}… Download the value to see the rest.</span>}
      </>
    );
  }, [form]);
  if (form.json) return content;
  return (
    <pre class={form.name.toLowerCase()} tabIndex={0} role="region" aria-label="Value">
      {text === '' ? <span class="dim">(empty)</span> : content}
    </pre>
  );
}

interface ExportProps {
  name: Base64;
  value: Base64;
  /** The form that is shown, if it is not what is stored. */
  shown: Form | undefined;
  onDone: (message: string) => void;
}

function Exports({ name, value, shown, onDone }: ExportProps) {
  const text = useMemo(() => storedText(value), [value]);
  const stored = `the stored value, ${size(atob(value).length)}`;
  const copyAs = async (content: string, what: string) =>
    onDone((await copy(content)) ? `Copied ${what}.` : 'The browser does not allow copying. Download the value instead.');
  return (
    <div class="bar end">
      {shown && (
        <button type="button" onClick={() => void copyAs(shown.text(), `as ${shown.name}, which differs from the stored value`)}>
          Copy as {shown.name}
        </button>
      )}
      {text && (
        <button type="button" title="The stored value" onClick={() => void copyAs(text, stored)}>
          Copy
        </button>
      )}
      <button
        type="button"
        title={text === undefined ? 'The stored value. The clipboard cannot carry these bytes.' : 'The stored value'}
        onClick={() => {
          download(toBytes(value), keyText(name).replace(/[^\w.-]+/g, '_').slice(-100).replace(/^[_.]+/, '') || 'value');
          onDone(`Downloaded ${stored}.`);
        }}
      >
        Download
      </button>
    </div>
  );
}
