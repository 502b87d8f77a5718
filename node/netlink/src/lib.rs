//! Reads and changes the kernel's network interfaces, addresses, routes and neighbour tables, over rtnetlink(7).
