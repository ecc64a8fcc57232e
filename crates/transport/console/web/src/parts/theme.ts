// Light, dark, or as the system has it.

const THEMES = ['system', 'light', 'dark'] as const;
type Theme = (typeof THEMES)[number];

export function theme(): Theme {
  const kept = localStorage.getItem('retcd-theme');
  return THEMES.find((name) => name === kept) ?? 'system';
}

export function applyTheme(): void {
  document.documentElement.dataset['theme'] = theme();
}

/** Takes the next theme, and returns it. */
export function nextTheme(): Theme {
  const next = THEMES[(THEMES.indexOf(theme()) + 1) % THEMES.length] ?? 'system';
  localStorage.setItem('retcd-theme', next);
  applyTheme();
  return next;
}
