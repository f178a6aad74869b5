// Applies the saved colour theme, if any, before the first paint.
(() => {
  const chosen = localStorage.getItem("raftcoord-theme");
  if (chosen === "light" || chosen === "dark") document.documentElement.dataset.theme = chosen;
})();
