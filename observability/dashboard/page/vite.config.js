// Builds the dashboard into ../built, under fixed names: observability/dashboard/src/files.rs lists them.
export default {
  base: "./",
  build: {
    outDir: "../built",
    emptyOutDir: true,
    modulePreload: { polyfill: false },
    license: { fileName: "licences.txt" },
    rolldownOptions: { output: { entryFileNames: "[name].js", chunkFileNames: "[name].js", assetFileNames: "[name][extname]" } },
  },
};
