// Takes the dashboard screenshots for the manual. Run by `make pictures`.

import { dashboard, inRepository, kubectl, within } from "./browser.js";

await within(async (browser) => {
  kubectl("apply", "-f", inRepository("examples/web.yaml"), "-f", inRepository("examples/broken.yaml"));
  kubectl("rollout", "status", "deployment/web");
  const page = await browser.newPage({ viewport: { width: 1180, height: 700 } });
  page.setDefaultTimeout(90_000);
  await page.goto(await dashboard().address());
  for (const text of ["has no Service payments", "the largest node has", "the Secret smtp", "CrashLoopBackOff"]) await page.getByText(text).first().waitFor();
  await page.screenshot({ path: inRepository("docs/guides/dashboard-health.png") });
  kubectl("patch", "deployment/web", "-p", JSON.stringify({ spec: { template: { spec: { containers: [{ name: "httpd", readinessProbe: { httpGet: { path: "/healthz" } } }] } } } }));
  await page.emulateMedia({ colorScheme: "dark" });
  for (const name of ["Deployments", "web"]) await page.getByRole("link", { name, exact: true }).click();
  for (const text of ["Readiness probe failed", "0 of 2", "5 objects"]) await page.getByText(text).first().waitFor();
  await page.screenshot({ path: inRepository("docs/guides/dashboard-rollout.png") });
});
