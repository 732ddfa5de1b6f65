/** The default theme, with commands that wrap. */
import theme from 'vitepress/theme';
import './commands.css';

// biome-ignore lint/style/noDefaultExport: VitePress requires it
export default theme;
