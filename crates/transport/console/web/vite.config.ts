import { defineConfig } from 'vite';

export default defineConfig({
  base: './',
  build: {
    outDir: '../dist',
    emptyOutDir: true,
    modulePreload: false,
    cssCodeSplit: false,
    assetsInlineLimit: 0,
    license: { fileName: 'licenses.md' },
    rollupOptions: {
      output: {
        entryFileNames: 'console.js',
        chunkFileNames: '[name].js',
        // Files keep their names across releases. With these names kept too, a page that was open during an upgrade fails to load a
        // file that does not fit, rather than call the wrong function.
        minifyInternalExports: false,
        assetFileNames: 'console[extname]',
      },
    },
  },
});
