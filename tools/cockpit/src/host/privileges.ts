// Whether the session has administrative access, which every command but `status` and `events2` needs.

/** Calls `onChange` once that is known, and whenever the user turns the access on or off. */
export function watchPrivileges(onChange: (isAdmin: boolean) => void): void {
  void cockpit.user().then(({ id }) => {
    if (id === 0) {
      onChange(true);
      return;
    }
    const proxy = cockpit.dbus(null, { bus: "internal" }).proxy("cockpit.Superuser", "/superuser");
    const report = () => {
      if (proxy.Current !== "init") onChange((proxy.Current ?? "none") !== "none");
    };
    proxy.addEventListener("changed", report);
    proxy.wait(report);
  });
}
