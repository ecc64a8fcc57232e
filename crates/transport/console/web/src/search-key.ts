// The key `/`, which goes to the search field of the page, or else to that of the Keys page.

import { useEffect } from 'preact/hooks';
import { go } from './location';

let isWanted = false;

function focusField(): boolean {
  const field = document.querySelector<HTMLInputElement>('main input[type=search]');
  field?.focus();
  field?.select();
  return field !== null;
}

export function listenForSearchKey(): void {
  addEventListener('keydown', (event) => {
    const isTyping = event.target instanceof Element && event.target.closest('input:not([type=radio], [type=checkbox]), textarea, select, dialog');
    if (event.key !== '/' || isTyping || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    isWanted = !focusField();
    if (isWanted) go('keys');
  });
}

/** Focuses the search field if `/` has led to this page. */
export function useSearchKey(): void {
  useEffect(() => {
    if (isWanted) focusField();
    isWanted = false;
  }, []);
}
