import './styles/index.css';
import { render } from 'preact';
import { openSession } from './api/session';
import { App } from './app';
import { applyTheme } from './parts/theme';
import { listenForSearchKey } from './search-key';
import { isEtcdctl } from './settings';

applyTheme();
listenForSearchKey();
const root = document.getElementById('app');
void (isEtcdctl ? openSession() : Promise.resolve()).then(() => root && render(<App />, root));
