// Follows the style that the user has chosen in Cockpit's session menu: light, dark, or that of the browser.

export function followTheme(): void {
  const prefersDark = window.matchMedia("(prefers-color-scheme: dark)");
  const apply = () => {
    const style = localStorage.getItem("shell:style") ?? "auto";
    const isDark = style === "dark" || (style === "auto" && prefersDark.matches);
    document.documentElement.classList.toggle("pf-v6-theme-dark", isDark);
  };
  prefersDark.addEventListener("change", apply);
  window.addEventListener("storage", apply);
  apply();
}
