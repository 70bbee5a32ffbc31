// The whole cluster at a glance.

import type { Sample } from "../model/traffic";
import { Charts } from "./Charts";
import { Nodes } from "./Nodes";
import { Card } from "./patternfly";
import { Problems } from "./Problems";
import { Resources } from "./Resources";
import { useSession } from "./session";
import { UnfinishedTasks } from "./Tasks";
import { UnprotectedGuests } from "./UnprotectedGuests";

export function Overview({ samples }: { samples: Sample[] }) {
  const { cluster, tasks, isAdmin } = useSession();
  return (
    <>
      <Problems problems={cluster.problems} />
      <div class="columns">
        <Card title="Nodes">
          <Nodes cluster={cluster} />
        </Card>
        <Card title="Activity">
          <Charts samples={samples} loadOf={(sample) => sample.total} />
        </Card>
      </div>
      <Resources cluster={cluster} />
      {isAdmin && <UnprotectedGuests />}
      <UnfinishedTasks tasks={tasks} />
    </>
  );
}
