// The page while the local daemon answers.

import { useMemo, useState } from "preact/hooks";

import { clusterOf } from "../model/cluster";
import { argumentsOf, type Command } from "../model/commands";
import type { Reports } from "../model/status";
import type { Sample } from "../model/traffic";
import { Charts } from "./Charts";
import { RequestCommand } from "./CommandButtons";
import { ConfirmDialog } from "./ConfirmDialog";
import { Header } from "./Header";
import { Nodes } from "./Nodes";
import { Alert, Card } from "./patternfly";
import { Problems } from "./Problems";
import { Resources } from "./Resources";

interface Props {
  reports: Reports;
  samples: Sample[];
  isAdmin: boolean;
  onRun: (args: string[]) => void;
}

export function Overview({ reports, samples, isAdmin, onRun }: Props) {
  const cluster = useMemo(() => clusterOf(reports), [reports]);
  const [requested, setRequested] = useState<Command | null>(null);
  return (
    <RequestCommand.Provider value={isAdmin ? setRequested : null}>
      <Header cluster={cluster} />
      {!isAdmin && <Alert tone="info" title="Commands need administrative access." />}
      <Problems problems={cluster.problems} />
      <div class="columns">
        <Card title="Nodes">
          <Nodes cluster={cluster} />
        </Card>
        <Card title="Activity">
          <Charts samples={samples} loadOf={(sample) => sample.total} />
        </Card>
      </div>
      <Resources cluster={cluster} samples={samples} />
      {requested && (
        <ConfirmDialog
          command={requested}
          args={argumentsOf(requested, cluster.local)}
          onRun={onRun}
          onClose={() => setRequested(null)}
        />
      )}
    </RequestCommand.Provider>
  );
}
