// What every page and dialog must pass, in light and dark, wide and narrow.

import axe from 'axe-core';
import type { Page } from 'playwright-core';
import { expect } from 'vitest';

/** With `SCREENSHOTS=DIRECTORY` all four looks are checked, and a picture of each is kept. */
const DIRECTORY = process.env['SCREENSHOTS'];

const LOOKS = [
  [1280, 'light'],
  [390, 'dark'],
  [1280, 'dark'],
  [390, 'light'],
] as const;

/** Checks that axe finds nothing serious or critical in the page as it is, and that the window does not scroll sideways. */
export async function audit(page: Page, name: string): Promise<void> {
  const before = page.viewportSize();
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axe.source);
  for (const [width, colorScheme] of DIRECTORY ? LOOKS : LOOKS.slice(0, 2)) {
    await page.setViewportSize({ width, height: 800 });
    await page.emulateMedia({ colorScheme });
    const findings = await page.evaluate(async () => {
      // The tree draws its rows in the frame after it has got its size.
      for (let frame = 0; frame < 2; frame += 1) await new Promise(requestAnimationFrame);
      const { violations } = await (window as unknown as { axe: typeof axe }).axe.run({ resultTypes: ['violations'], preload: false });
      const serious = violations.filter(({ impact }) => impact === 'serious' || impact === 'critical');
      const { scrollWidth, clientWidth } = document.documentElement;
      return [...serious.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`)), ...(scrollWidth > clientWidth ? ['too wide'] : [])];
    });
    if (DIRECTORY) await page.screenshot({ path: `${DIRECTORY}/${name}-${width}-${colorScheme}.png` });
    expect.soft(findings, `${name}, ${width} px, ${colorScheme}`).toEqual([]);
  }
  if (before) await page.setViewportSize(before);
  await page.emulateMedia({ colorScheme: 'light' });
}

/** The controls of the page whose focus ring is cut off by the window or by something around them. */
export async function clippedFocusRings(page: Page): Promise<string[]> {
  // Rings are drawn once the keyboard has been used.
  await page.keyboard.press('Tab');
  return page.evaluate(() =>
    [...document.querySelectorAll<HTMLElement>('a[href], button, input, select, [tabindex]')]
      .filter((control) => control.tabIndex >= 0 && control.checkVisibility())
      .filter((control) => {
        control.focus();
        const { outlineStyle, outlineWidth, outlineOffset } = getComputedStyle(control);
        // The tree draws the ring around a row.
        if (outlineStyle === 'none') return !control.matches('[aria-activedescendant]');
        const reach = parseFloat(outlineWidth) + parseFloat(outlineOffset) - 0.5;
        const ring = control.getBoundingClientRect();
        for (let outer = control.parentElement; outer; outer = outer.parentElement) {
          if (outer !== document.documentElement && getComputedStyle(outer).overflow === 'visible') continue;
          const box = outer.getBoundingClientRect();
          const fitsAcross = outer.scrollWidth > outer.clientWidth || (ring.left - reach >= box.left && ring.right + reach <= box.right);
          const fitsDown = outer.scrollHeight > outer.clientHeight || (ring.top - reach >= box.top && ring.bottom + reach <= box.bottom);
          if (!fitsAcross || !fitsDown) return true;
        }
        return false;
      })
      .map((control) => control.outerHTML.slice(0, 100)),
  );
}
