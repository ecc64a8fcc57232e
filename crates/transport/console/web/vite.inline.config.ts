import { defineConfig } from 'vite';

export default defineConfig({
  build: {
    outDir: '../dist',
    emptyOutDir: false,
    rollupOptions: { input: 'src/inline.ts', output: { format: 'iife', entryFileNames: 'inline.js' } },
  },
});
