// The ways of a value out of the page: the clipboard and a file.

/** Puts a text on the clipboard, and tells whether the browser has allowed it. */
export async function copy(text: string): Promise<boolean> {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    // There is no `navigator.clipboard` on plain HTTP, except on localhost.
    return copyByCommand(text);
  }
}

/** The text is given to the event, because a text field that is copied from would change the ends of its lines. */
function copyByCommand(text: string): boolean {
  let isCopied = false;
  const give = (event: ClipboardEvent) => {
    event.clipboardData?.setData('text/plain', text);
    event.preventDefault();
    isCopied = event.clipboardData !== null;
  };
  addEventListener('copy', give);
  // Safari copies only while something is selected.
  getSelection()?.selectAllChildren(document.querySelector('h1') ?? document.body);
  const isAllowed = document.execCommand('copy');
  getSelection()?.removeAllRanges();
  removeEventListener('copy', give);
  return isAllowed && isCopied;
}

export function download(bytes: Uint8Array<ArrayBuffer>, name: string): void {
  const link = document.createElement('a');
  link.href = URL.createObjectURL(new Blob([bytes], { type: 'application/octet-stream' }));
  link.download = name;
  link.click();
  // The browser reads it later, and does not tell when.
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
