import './styles/index.css';
import { render } from 'preact';
import { App } from './app';
import { applyTheme } from './parts/theme';
import { listenForSearchKey } from './search-key';

applyTheme();
listenForSearchKey();
const root = document.getElementById('app');
if (root) render(<App />, root);
