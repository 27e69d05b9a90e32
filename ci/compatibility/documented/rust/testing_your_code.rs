//! The example of `docs/simulation/testing-your-code.md`.

#[test]
fn acknowledged_put_is_readable() {
    quorate_sim::embedded::check("put", 0..100, |cluster| {
        cluster.inject_faults(std::time::Duration::from_secs(1));
        cluster.run_tokio(async |simulation| {
            let client = simulation.client();
            if let (Ok(_), Ok(found)) = (client.put("k", "v", None).await, client.get("k", None).await) {
                assert_eq!(found.count(), 1);
            }
        });
    });
}
