import { createElement } from "react";
import { createRoot } from "react-dom/client";
import { $ } from "../../lib/page/common.js";
import { Answer } from "./answer.jsx";

createRoot($("#root")).render(createElement(Answer));
