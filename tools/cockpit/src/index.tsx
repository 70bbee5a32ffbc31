import { render } from "preact";

import { App } from "./components/App";
import { followTheme } from "./host/theme";
import "./styles/index.css";

followTheme();
render(<App />, document.body);
