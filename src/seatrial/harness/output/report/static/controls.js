"use strict";
// Adds the theme button and the copy buttons, which every page has. A page is fully readable without this script.
(() => {
  document.getElementById("theme").addEventListener("click", () => {
    const root = document.documentElement, dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
    root.dataset.theme = dark ? "light" : "dark";
  });
  for (const copy of document.querySelectorAll(".copy")) copy.addEventListener("click", async () => {
    const command = copy.previousElementSibling;
    try {
      await navigator.clipboard.writeText(command.textContent);
    } catch {
      // Browsers deny clipboard access to some local files, so select the text for copying by hand.
      getSelection().selectAllChildren(command);
      return;
    }
    copy.textContent = "Copied";
    setTimeout(() => { copy.textContent = "Copy"; }, 1500);
  });
  addEventListener("beforeprint", () => { for (const details of document.querySelectorAll("details")) details.open = true; });
})();
