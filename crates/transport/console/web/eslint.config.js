import js from '@eslint/js';
import { defineConfig } from 'eslint/config';
import ts from 'typescript-eslint';

export default defineConfig([
  { ignores: ['node_modules'] },
  js.configs.recommended,
  ...ts.configs.strict,
]);
