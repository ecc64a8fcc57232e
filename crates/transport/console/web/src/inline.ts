// The script that `etcdctl console` puts into the page, so that its two consecutive requests run while the main script loads.

import { preload } from './preload';

preload();
