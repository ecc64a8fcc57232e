import { defineConfig } from 'vitest/config';

export default defineConfig({
  test: {
    // All files run in one worker, one after the other, and share its browser.
    fileParallelism: false,
    isolate: false,
    testTimeout: 180_000,
    hookTimeout: 120_000,
    expect: { poll: { timeout: 30_000 } },
  },
});
