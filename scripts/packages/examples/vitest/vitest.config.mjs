export default { test: { globalSetup: "./relay.setup.mjs" } };
