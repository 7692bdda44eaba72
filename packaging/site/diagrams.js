// Draws a page's Mermaid blocks. The library is large, so other pages do not load it.
/* global document, mermaid, path_to_root */
const diagrams = [...document.querySelectorAll("code.language-mermaid")].map((code) => {
  const diagram = document.createElement("div");
  diagram.className = "mermaid";
  diagram.textContent = code.textContent;
  code.parentElement.replaceWith(diagram);
  return diagram;
});

if (diagrams.length > 0) {
  const library = document.createElement("script");
  library.src = `${path_to_root}mermaid.min.js`;
  library.onload = () => {
    mermaid.initialize({ startOnLoad: false, theme: "neutral", sequence: { mirrorActors: false } });
    mermaid.run({ nodes: diagrams });
  };
  document.head.append(library);
}
