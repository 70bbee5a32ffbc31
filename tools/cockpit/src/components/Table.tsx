import type { ComponentChildren } from "preact";

export interface Row {
  key: string;
  cells: ComponentChildren[];
  commands?: ComponentChildren;
  /** Shown below the cells, in full width. */
  details?: ComponentChildren;
}

/** On a narrow screen each row is a block of labelled values. */
export function Table({ head, rows, empty }: { head: string[]; rows: Row[]; empty?: string }) {
  if (rows.length === 0) return <p class="placeholder">{empty}</p>;
  return (
    <table class="table">
      <thead>
        <tr>
          {head.map((title) => (
            <th key={title} scope="col">
              {title}
            </th>
          ))}
          <th scope="col" aria-label="Commands" />
        </tr>
      </thead>
      {rows.map(({ key, cells, commands, details }) => (
        <tbody key={key}>
          <tr>
            {cells.map((cell, index) => (
              <td key={index} data-label={head[index]}>
                {cell}
              </td>
            ))}
            <td class="commands">{commands}</td>
          </tr>
          {details && (
            <tr>
              <td class="details" colSpan={head.length + 1}>
                {details}
              </td>
            </tr>
          )}
        </tbody>
      ))}
    </table>
  );
}
